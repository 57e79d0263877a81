FROM python:3.12-slim
COPY pyproject.toml README.md LICENSE recovery_alembic.py /source/
COPY recovery /source/recovery
COPY migrations /source/migrations
COPY benchmarks /source/benchmarks
RUN pip install --no-cache-dir '/source[postgres,http]'
COPY examples/workflow/orders.py /app/
WORKDIR /app
USER nobody

# PostgreSQL, the migration, two workers of the workflow example, and the web page on http://127.0.0.1:8040.
x-recovery: &recovery
  build:
    context: ../..
    dockerfile: examples/compose/Dockerfile
  environment:
    RECOVERY_URL: postgresql://shop:example@database/shop
  depends_on:
    migrate:
      condition: service_completed_successfully

services:
  database:
    image: postgres:18
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: example
    volumes:
      - data:/var/lib/postgresql
    healthcheck:
      test: pg_isready --host 127.0.0.1 --username shop
      interval: 1s
      retries: 60

  migrate:
    <<: *recovery
    command: recovery migrate
    depends_on:
      database:
        condition: service_healthy

  worker:
    <<: *recovery
    command: recovery work --app orders:app
    restart: unless-stopped
    deploy:
      replicas: 2

  page:
    <<: *recovery
    command: recovery serve --host 0.0.0.0 --port 8040
    restart: unless-stopped
    ports:
      - 127.0.0.1:8040:8040

volumes:
  data:

"""An application with its own Alembic environment."""

import io
from pathlib import Path

import sqlalchemy as sa
from alembic import command
from alembic.config import Config

ENV = """
from alembic import context

given = context.config.attributes
options = given["options"] | {"target_metadata": given["metadata"]}

def run():
    given["line"]()
    with context.begin_transaction():
        context.run_migrations()

if context.is_offline_mode():
    context.configure(url=given["engine"].url, literal_binds=True, **options)
    run()
else:
    with given.get("connection", given.get("engine")).connect() as connection:
        context.configure(connection=connection, **options)
        run()
"""


class Application:
    """A folder of migrations, with a plain engine. `line` stands for the line in its `env.py`."""

    def __init__(self, folder, engine, line=lambda: None, **options):
        self.config = Config(folder / "alembic.ini", stdout=io.StringIO())
        command.init(self.config, str(folder / "history"))
        (folder / "history/env.py").write_text(ENV)
        self.config = Config(stdout=io.StringIO())
        self.config.set_main_option("script_location", str(folder / "history"))
        self.metadata = sa.MetaData()
        self.config.attributes.update(engine=engine, line=line, options=options, metadata=self.metadata)

    def write(self, *lines):
        file = Path(command.revision(self.config).path)
        file.write_text("import recovery\n" + file.read_text().replace("pass", "; ".join(lines), 1))

    def autogenerate(self):
        return Path(command.revision(self.config, autogenerate=True).path)

    def upgrade(self):
        command.upgrade(self.config, "head")

    def sql(self, revisions):
        self.config.output_buffer = io.StringIO()
        command.upgrade(self.config, revisions, sql=True)
        return self.config.output_buffer.getvalue()

    def check(self):
        command.check(self.config)

"""Run schema upgrades, either with the library's own Alembic setup or from the application's Alembic."""

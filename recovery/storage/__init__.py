"""The storage layer: table definitions, migrations, transactions, and the SQLite and PostgreSQL backends."""

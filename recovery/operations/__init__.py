"""What an operator does with a database: list, explain, examine, purge, back up and restore."""

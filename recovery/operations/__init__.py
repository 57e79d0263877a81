"""Administrative operations on a database: list, explain, diagnose, purge, back up and restore."""

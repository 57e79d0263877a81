"""The SQLite backend, including its file handling, locking and driver support."""

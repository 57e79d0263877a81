"""What is special to SQLite: its file, its locks and its drivers."""

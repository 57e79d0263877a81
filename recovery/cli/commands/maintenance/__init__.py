"""The commands that maintain and diagnose the database."""

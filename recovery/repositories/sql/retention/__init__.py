"""Delete old tasks."""

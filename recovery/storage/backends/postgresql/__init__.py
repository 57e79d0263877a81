"""What is special to PostgreSQL: its connections, notifications and locks."""

"""The PostgreSQL backend, including its connection handling, notifications and locks."""

"""Store messages, detect duplicates, and line up tasks by their keys."""

"""Example handlers for trying out recovery."""

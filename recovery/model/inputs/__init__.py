"""Validate and encode callers' arguments before any transaction begins."""

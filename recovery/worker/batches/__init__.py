"""Runs several tasks of a function with `batch=` in one call. The scheduler's side begins at `waiting.Batches`."""

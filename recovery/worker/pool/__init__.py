"""The pool of worker processes that `recovery work` runs and supervises."""

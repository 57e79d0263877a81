"""A task's transactions: the session that the worker commits, and the sessions and connections of its handler.

`scope.py` is where the runner enters. `committing.py` and `guard.py` serve a function with `session=True`, and
`uncommitted.py` follows every other transaction.
"""

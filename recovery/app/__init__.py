"""`App`, its task functions, and the choice of database and transaction for their sends."""

from recovery.app.application import App

__all__ = ["App"]

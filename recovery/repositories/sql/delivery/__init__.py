"""Deliver replies and notices, and record their receipts."""

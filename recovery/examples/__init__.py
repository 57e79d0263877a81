"""Handlers to try recovery with."""

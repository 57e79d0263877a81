"""Claim, end and read tasks."""

"""Schedules, and the tasks that they send."""

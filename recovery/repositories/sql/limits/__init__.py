"""Limits on starts, backlogs and costs."""

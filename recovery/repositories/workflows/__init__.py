"""Repositories for workflow steps, questions, approvals and events."""

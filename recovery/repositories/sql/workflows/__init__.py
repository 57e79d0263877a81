"""The steps of workflows: calls, questions, approvals and events."""

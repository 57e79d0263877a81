"""The model of workflow steps: their validation, and how a replay matches them with stored steps."""

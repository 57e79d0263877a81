"""Take and replay the steps of workflows."""

"""The service's tokens and webhooks."""

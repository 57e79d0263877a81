"""Repositories for the service's access tokens, webhooks and rate limits."""

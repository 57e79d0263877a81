"""Integrations between workers and an application's monitoring tools: logging and Sentry."""

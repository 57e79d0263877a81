"""What connects a worker with the tools of an application: its logs, and Sentry."""

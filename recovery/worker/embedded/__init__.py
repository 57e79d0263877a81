"""The worker that runs inside a web application's process."""

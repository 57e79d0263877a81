"""The components of a single worker process, which claim tasks, run their handlers, and renew their claims."""

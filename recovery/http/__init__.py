"""The HTTP service: an API for programs on other machines, and a web interface for people."""

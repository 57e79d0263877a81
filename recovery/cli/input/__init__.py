"""Helpers that read and validate the input of commands, such as files, task filters and limits."""

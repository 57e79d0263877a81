"""Handlers and tools that let external programs and coding agents work on tasks."""

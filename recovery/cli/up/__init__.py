"""The implementation of `recovery up`, which runs a team of workers and services from a TOML file."""

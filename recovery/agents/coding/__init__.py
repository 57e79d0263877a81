"""Run coding agents, such as Claude Code and Codex, as task handlers."""

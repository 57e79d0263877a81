"""Run an external program, such as a shell script, as a task handler or a workflow."""

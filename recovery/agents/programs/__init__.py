"""Run an external program as a task handler, supervise its processes, and execute the steps that it requests."""

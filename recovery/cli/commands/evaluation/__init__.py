"""The commands for evaluating recovery: `demo`, `bench` and `torture`."""

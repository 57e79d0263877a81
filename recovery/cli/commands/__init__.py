"""The subcommands of `recovery`. Each module contains one command, or a few related ones."""

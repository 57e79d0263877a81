"""`recovery up team.toml`: `file` reads it, `members` makes a command of each table, and `running` runs them."""

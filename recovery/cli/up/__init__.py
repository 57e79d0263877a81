"""The implementation of `recovery up`.

`file` and `table` parse a team file, `running` validates and starts the team, and `members` supervises its processes.
"""

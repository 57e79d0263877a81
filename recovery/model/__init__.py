"""Messages, states, validation and canonical JSON. Nothing here knows a database."""

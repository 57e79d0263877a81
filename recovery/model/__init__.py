"""The domain model: messages, states, validation and canonical JSON. This package never accesses a database."""

"""The tables, their migration, transactions, and what differs between the two databases."""

"""What the public repositories run: the rules and their SQL, by subject. None of it begins or commits a transaction."""

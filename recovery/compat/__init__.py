"""Names and import paths of earlier releases, as thin wrappers over today's."""

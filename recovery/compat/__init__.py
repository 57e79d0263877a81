"""Backward compatibility: the names and import paths of earlier releases, as thin wrappers around the current code."""

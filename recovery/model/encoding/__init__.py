"""Convert Python values to and from canonical JSON, and derive ids and fingerprints from that JSON."""

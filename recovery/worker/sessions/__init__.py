"""Run task functions in SQLAlchemy sessions, and notice transactions that handlers leave open."""

"""Rate limits, webhooks and webhook signing secrets."""

"""The views of the web interface. Their routes are in `recovery.http.page`."""

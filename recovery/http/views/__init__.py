"""The parts of the page for people. `recovery.http.page` has its routes."""

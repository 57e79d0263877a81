"""A pytest plug-in that prints each collected test with its database and its markers."""

import json
import sys


def pytest_collection_finish(session):
    from tests.plugins.databases import backend_of  # pytest warns if a plug-in is imported before it loads it.

    for item in session.items:
        markers = {marker.name: marker.kwargs.get("part") for marker in item.iter_markers()}
        sys.stdout.write(f"TEST {json.dumps([item.nodeid, backend_of(item), markers])}\n")

"""A pytest plug-in that prints each collected case with its target, database, way and markers."""

import json
import sys


def pytest_collection_finish(session):
    # pytest warns if a plug-in is imported before it loads it.
    from tests.plugins.databases import backend_of
    from tests.plugins.selection import TARGET, way_of

    for item in session.items:
        markers = sorted({marker.name for marker in item.iter_markers()})
        case = [item.nodeid, item.stash[TARGET], backend_of(item), way_of(item), markers]
        sys.stdout.write(f"CASE {json.dumps(case)}\n")

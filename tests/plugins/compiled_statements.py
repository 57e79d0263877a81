"""All engines of a test process share their compiled statements. Otherwise every test compiles the same SQL again."""

import pytest
import sqlalchemy as sa


class SharedCache(sa.util.LRUCache):
    """A key begins with the engine's own dialect object. Here, dialects that compile alike count as the same."""

    def get(self, key, default=None):
        return super().get(shared_key(key), default)

    def __setitem__(self, key, value):
        super().__setitem__(shared_key(key), value)


def shared_key(key):
    dialect, *rest = key
    details = ("paramstyle", "server_version_info", "default_schema_name", "_backslash_escapes")
    return type(dialect), *(getattr(dialect, name, None) for name in details), *rest


@pytest.fixture(scope="session", autouse=True)
def share_compiled_statements():
    cache = SharedCache(3000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sa.Engine, "_compiled_cache", property(lambda _: cache, lambda *_: None), raising=False)
        yield

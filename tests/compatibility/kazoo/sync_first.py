"""A pytest plugin that removes a race from kazoo's tests that read another client's write.

The two clients may use different servers, and a read without `sync` may then miss the write, on
Apache ZooKeeper too. In these tests, the plugin sends a `sync` before each `get`.
"""

import importlib
from typing import Any

_TESTS = {"test_connect_auth", "test_connect_sasl_auth", "test_lock_ephemeral"}

# The type checker would resolve an import statement to this suite's package.
_client = importlib.import_module("kazoo.client").KazooClient
_get = _client.get


def _sync_and_get(client: Any, path: str, watch: Any = None) -> Any:
    client.sync(path)
    return _get(client, path, watch)


def pytest_runtest_setup(item: Any) -> None:
    _client.get = _sync_and_get if item.name in _TESTS else _get

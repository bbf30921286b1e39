"""Gives each test a mesh of its own, which the processes that it starts inherit."""

import itertools
import os
import re
from pathlib import Path

import pytest

import weft_mesh as weft
from support import MANUALS

_numbers = itertools.count()
# The names from `new_cache` and `near_settings`, which no later test uses.
_ONE_TEST_NAME = re.compile(r"(cache|django)-\d+")


@pytest.fixture(autouse=True)
def _private_mesh(monkeypatch, tmp_path_factory):
    for name in [name for name in os.environ if name.startswith("WEFT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("WEFT_RUNTIME_DIR", str(tmp_path_factory.mktemp("run")))
    monkeypatch.setenv("WEFT_CLUSTER", "test")
    weft._table.warn_once.cache_clear()
    # A test that imports `weft_mesh.prometheus` would start its thread in all later ones.
    weft._peer._app.on_use = weft._peer._app.on_close = lambda: None
    yield
    weft.close()
    monkeypatch.undo()
    weft.configure()
    # A transaction opens every cache, and a peer that has left still sweeps its own each second.
    for name in [name for name in weft._table.tables if _ONE_TEST_NAME.fullmatch(name)]:
        del weft._table.tables[name]


@pytest.fixture(params=MANUALS)
def manual(request: pytest.FixtureRequest) -> Path:
    """Runs a test with today's pages and examples, and with the release's."""
    return MANUALS[request.param]


@pytest.fixture
def new_cache():
    """Creates caches with unused names, since a cache lasts as long as the process."""
    return lambda **options: weft.Cache(f"cache-{next(_numbers)}", **options)


@pytest.fixture
def cache(new_cache):
    return new_cache()


@pytest.fixture
def doubted(monkeypatch):
    """Lists the keys of each invalidation that this process will repeat for 36 seconds."""
    keys, publish = [], weft._table.Change.publish

    def record(change, *, is_in_doubt=False):
        keys.extend(change.keys if is_in_doubt else ())
        return publish(change, is_in_doubt=is_in_doubt)

    monkeypatch.setattr(weft._table.Change, "publish", record)
    return keys


@pytest.fixture
def published(monkeypatch):
    """Lists the keys of each invalidation that this process publishes."""
    keys, publish = [], weft._table.Change.publish

    def record(change, **options):
        keys.append(",".join(change.keys or ()))
        return publish(change, **options)

    monkeypatch.setattr(weft._table.Change, "publish", record)
    return keys

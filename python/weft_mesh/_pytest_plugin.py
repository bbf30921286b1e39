"""Gives each pytest process a mesh of its own, which the processes that it starts inherit.

It only changes the environment, so a suite can still choose another mesh. pytest loads this module
through an entry point.
"""

import os
import shutil
import tempfile
import warnings
from collections.abc import Callable, Generator
from typing import Any

import pytest

from . import _native, _peer, _settings
from ._table import Change, tables

_NETWORK_VARIABLES = {"WEFT_SEED", "WEFT_KEY", "WEFT_KEY_FILE", "WEFT_BIND", "WEFT_ADVERTISE"}
_VARIABLES = {"WEFT_CLUSTER", *_NETWORK_VARIABLES}
_NOTICE = (
    "this test process has its own mesh, shared with children that inherit its environment; to "
    "share one with another server, run pytest with `-p no:weft_mesh`"
)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: "pytest.Config") -> None:
    """Switches meshes before conftest.py or Django's settings can use a cache."""
    # A suite whose environment names a mesh may be meant to reach a server in it.
    if "PYTEST_XDIST_WORKER" in os.environ or not any(map(os.environ.get, _VARIABLES)):
        _isolate(early_config)


def pytest_collection_finish(session: "pytest.Session") -> None:
    """Keeps `weft_clear` away from the mesh that the environment names."""
    clears = any("weft_clear" in getattr(item, "fixturenames", ()) for item in session.items)
    if clears and any(map(os.environ.get, _VARIABLES)):
        _isolate(session.config)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport() -> Generator[None, Any, None]:
    """Adds a notice to each failure that the isolation could have caused."""
    report = (yield).get_result()
    peer = _native.running_peer() if report.failed else None
    if peer and peer.state.detector.settings.is_test:
        report.sections.append(("weft_mesh", _NOTICE))


@pytest.fixture
def weft_clear() -> Callable[[], None]:
    """Empties this process's caches before the test, also in its children. Call it to repeat."""

    def clear() -> None:
        if _peer.current_settings().seed:
            warnings.warn(
                "a seed connects the tests to other processes, so `weft_clear` empties only this "
                "one's caches; do not configure a seed in tests",
                stacklevel=2,
            )
            _peer.close()
            return
        for table in list(tables.values()):
            Change(table).publish()
        _peer.flush()

    clear()
    return clear


def _isolate(config: "pytest.Config") -> None:
    _peer.close()
    directory, patch = tempfile.mkdtemp(prefix=_settings.TEST_PREFIX), pytest.MonkeyPatch()
    patch.setenv("WEFT_RUNTIME_DIR", directory)
    # An empty variable counts as unset, and keeps a `.env` file from supplying it.
    for name in os.environ.keys() & _NETWORK_VARIABLES:
        patch.setenv(name, "")

    def restore() -> None:
        _peer.close()
        patch.undo()
        shutil.rmtree(directory, ignore_errors=True)

    config.add_cleanup(restore)

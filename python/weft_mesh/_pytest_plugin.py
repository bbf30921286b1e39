"""Gives each process of a suite that uses `weft_clear` its own mesh, shared with its children.

pytest loads this module through an entry point, so it must not change other suites, whose tests may
share a mesh with a server.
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
# The attribute that marks a configuration whose process has its own mesh.
_IS_ISOLATED = "_weft_mesh_is_isolated"
_NOTICE = (
    "the processes of xdist can share a mesh, and then invalidate each other's entries; use "
    "the fixture `weft_clear` to give each its own"
)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: "pytest.Config") -> None:
    """Switches meshes before conftest.py or Django's settings can use a cache."""
    if "weft_clear" in early_config.getini("usefixtures"):
        _isolate(early_config)


def pytest_itemcollected(item: "pytest.Item") -> None:
    """Switches meshes before any fixture can start a child process."""
    if "weft_clear" in getattr(item, "fixturenames", ()):
        _isolate(item.config)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport() -> Generator[None, Any, None]:
    """Adds a notice to each failure that another test process could have caused."""
    report = (yield).get_result()
    peer = _native.running_peer() if report.failed and "PYTEST_XDIST_WORKER" in os.environ else None
    if peer and not peer.state.detector.settings.is_test:
        report.sections.append(("weft_mesh", _NOTICE))


@pytest.fixture
def weft_clear(pytestconfig: "pytest.Config") -> Callable[[], None]:
    """Empties this process's caches before the test, also in its children. Call it to repeat.

    If any test uses this fixture, each test process gets its own mesh: the plugin sets
    WEFT_RUNTIME_DIR and empties the network variables. Child processes that inherit that
    environment share the mesh.
    """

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

    # Collection does not see a call of `getfixturevalue`.
    _isolate(pytestconfig)
    clear()
    return clear


def _isolate(config: "pytest.Config") -> None:
    if hasattr(config, _IS_ISOLATED):
        return
    setattr(config, _IS_ISOLATED, True)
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

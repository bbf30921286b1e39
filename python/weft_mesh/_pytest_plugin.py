"""Gives each pytest process a mesh of its own, which the processes that it starts inherit.

pytest loads this module through an entry point. `-p no:weft_mesh` turns it off.
"""

import shutil
import tempfile
from collections.abc import Callable, Generator
from typing import Any

import pytest

from . import _native, _peer, _settings
from ._table import Change, tables

_NOTICE = (
    "each test process has its own mesh, shared with children that inherit its environment; to "
    "share one with another server, run pytest with `-p no:weft_mesh`"
)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: "pytest.Config") -> None:
    """Switches meshes before conftest.py or Django's settings can use a cache."""
    _peer.close()
    directory, patch = tempfile.mkdtemp(prefix="weft-test-"), pytest.MonkeyPatch()
    patch.setenv(_settings.TEST_DIRECTORY_VARIABLE, directory)
    patch.setattr(_settings, "test_directory", directory)

    def restore() -> None:
        _peer.close()
        patch.undo()
        shutil.rmtree(directory, ignore_errors=True)

    early_config.add_cleanup(restore)


def pytest_report_header() -> str:
    """Announces the isolation."""
    return f"weft_mesh: {_NOTICE}"


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport() -> Generator[None, Any, None]:
    """Repeats the notice for each failure that the isolation could have caused."""
    report = (yield).get_result()
    if report.failed and _native.running_peer():
        report.sections.append(("weft_mesh", _NOTICE))


@pytest.fixture
def weft_clear() -> Callable[[], None]:
    """Empties this process's caches before the test, also in its children. Call it to repeat."""

    def clear() -> None:
        for table in list(tables.values()):
            Change(table).publish()
        _peer.flush()

    clear()
    return clear

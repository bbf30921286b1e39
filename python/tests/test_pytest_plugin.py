"""The pytest plugin, as an application's suite uses it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import weft_mesh as weft
from support import TIMEOUT_S, reserve_ports, run

PYTEST = [sys.executable, "-m", "pytest", "-p", "no:hypothesispytest"]
APP = """
import weft_mesh as weft
weft.configure(cluster="test")
users = weft.Cache("users")
users.get("used at import")
"""
ISOLATED = """
import os, pathlib, pytest
from conftest import users, weft
from support import worker

@pytest.mark.parametrize("number", range(2))
def test_empty(weft_clear, number):
    assert users.get_or_load("key", lambda: number) == users.get("key") == number
    assert len(weft.status().members) == 1
    pathlib.Path(weft.status().name + ".peer").touch()

def test_child(weft_clear, tmp_path):
    with worker(tmp_path, "import weft_mesh as weft; users = weft.Cache('users')") as child:
        assert child("weft.ready(60) and users.get_or_load(1, int) == users.get(1)")
        weft_clear()
        assert child("users.get(1)") is None
"""
SHARED = """
import os
from conftest import weft

def test_server_is_a_member():
    assert weft.ready(60) and os.environ["SERVER"] in weft.status().members
"""


@pytest.fixture(autouse=True)
def _outside_this_suite(monkeypatch):
    for name in ("PYTEST_ADDOPTS", "PYTEST_XDIST_WORKER"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent))


def write_suite(directory, tests):
    (directory / "conftest.py").write_text(APP)
    (directory / "test_app.py").write_text(tests)


def test_each_xdist_worker_has_a_mesh_with_its_children(tmp_path):
    write_suite(tmp_path, ISOLATED)
    seed = f"127.0.0.1:{reserve_ports(65)}"
    env = os.environ | {"WEFT_SEED": seed, "WEFT_BIND": seed}
    run([*PYTEST, "-n2", "--dist=each"], cwd=tmp_path, env=env)
    assert len(list(tmp_path.glob("*-0.peer"))) == 2


@pytest.mark.parametrize("cluster", ["test", ""])
def test_fixture_does_not_reach_an_external_server(tmp_path, cluster):
    write_suite(tmp_path, ISOLATED)
    (tmp_path / "conftest.py").write_text(APP.replace('cluster="test"', ""))
    assert weft.ready(TIMEOUT_S)
    run(PYTEST, cwd=tmp_path, env=os.environ | {"WEFT_CLUSTER": cluster})


REPEATS = """
import time
from conftest import users, weft

def test_value_outlives_the_repeat(weft_clear):
    assert weft.ready(60)
    repeating = weft.Cache("repeating", repeat_after=5.5)
    for cache in (users, repeating):
        cache.invalidate("key")
        assert cache.get_or_load("key", lambda: 1) == 1
    while repeating.get("key"):
        time.sleep(0.05)
    assert users.get("key") == 1
"""


def test_fixture_repeats_invalidations_only_on_request(tmp_path):
    write_suite(tmp_path, REPEATS)
    run(PYTEST, cwd=tmp_path)


def test_fixture_in_the_configuration_isolates_imports_too(tmp_path):
    write_suite(tmp_path, "def test_runs(): pass")
    (tmp_path / "pytest.ini").write_text("[pytest]\nusefixtures = weft_clear")
    check = "assert weft.ready(60) and len(weft.status().members) == 1"
    (tmp_path / "conftest.py").write_text(APP + check)
    assert weft.ready(TIMEOUT_S)
    run(PYTEST, cwd=tmp_path)


def test_fixture_warns_of_a_configured_seed(tmp_path):
    seed = f"127.0.0.1:{reserve_ports(65)}"
    write_suite(tmp_path, "def test_clears(weft_clear): pass")
    (tmp_path / "conftest.py").write_text(APP.replace('cluster="test"', f"{seed=}, bind={seed!r}"))
    assert "empties only this one's caches" in run(PYTEST, cwd=tmp_path).stdout


@pytest.mark.parametrize("processes", [0, 1])
def test_suite_without_the_fixture_keeps_its_mesh(tmp_path, monkeypatch, processes):
    write_suite(tmp_path, f"{SHARED}\ndef test_fails(): assert False")
    assert weft.ready(TIMEOUT_S)
    monkeypatch.setenv("SERVER", weft.status().name)
    monkeypatch.delenv("WEFT_CLUSTER")
    command = [*PYTEST, f"-n{processes}"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, check=False).stdout
    assert b"1 failed, 1 passed" in output
    assert (b"weft_clear" in output) == bool(processes)


def test_import_does_not_load_pytest():
    run([sys.executable, "-c", "import sys, weft_mesh; assert 'pytest' not in sys.modules"])

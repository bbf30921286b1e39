"""An application whose processes form several meshes gets a warning, and no other does."""

import contextlib
import fcntl
import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from support import Worker, eventually, reserve_ports, worker

PRELUDE = """
import asyncio, os, pathlib
import weft_mesh as weft
weft._rendezvous.default_base = lambda: pathlib.Path(os.environ["DEFAULT_BASE"])
"""
APP = 'users = weft.Cache("users")\n'
SPLIT = "is in another mesh"
KEY = "ab" * 32


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.delenv("WEFT_CLUSTER")
    monkeypatch.setenv("DEFAULT_BASE", os.environ["WEFT_RUNTIME_DIR"])
    with contextlib.ExitStack() as stack:

        def start(project="shop", before="", module=None, **variables):
            # Unless a test names the module, only paths and settings can relate two projects.
            source = f"{PRELUDE}__name__ = {module or project!r}\n{before}\n{APP}"
            variables.setdefault("PYTEST_CURRENT_TEST", "")
            process = stack.enter_context(worker(tmp_path / project, source, **variables))
            assert process("weft.ready(60)")
            return process

        yield start


def warnings(process, text=SPLIT):
    return [it for it in process("weft.status().warnings") if text in it]


def assert_split(first, second):
    for process, other in ((first, second), (second, first)):
        process("users.invalidate(1) or users.invalidate(2)")
        assert process.log().count(SPLIT) == 1
        [warning] = warnings(process)
        assert f"process {other.process.pid} " in warning


def networked():
    return {"WEFT_KEY": KEY, "WEFT_BIND": f"127.0.0.1:{reserve_ports(65)}"}


@pytest.mark.parametrize("missing", ["WEFT_CLUSTER", "WEFT_KEY", "WEFT_RUNTIME_DIR"])
def test_missing_variable_is_reported_while_the_other_mesh_runs(start, tmp_path, missing):
    variables = {
        "WEFT_CLUSTER": {missing: "shop"},
        "WEFT_KEY": networked(),
        "WEFT_RUNTIME_DIR": {missing: tmp_path},
    }
    service, cron = start(**variables[missing]), start(**{missing: ""})
    assert_split(cron, service)
    assert f"{missing}=" in warnings(cron)[0]
    assert KEY not in cron.log()
    cron.process.kill(), cron.process.wait()
    assert warnings(service) == []


def test_cluster_without_its_key_is_reported_from_any_directory(start):
    assert_split(start(WEFT_CLUSTER="shop", **networked()), start("jobs", WEFT_CLUSTER="shop"))


@pytest.mark.parametrize("link", ["live", "elsewhere/live"])
def test_moved_link_is_reported_to_both_releases(start, tmp_path, link):
    (link := tmp_path / link).parent.mkdir(exist_ok=True)
    processes = []
    for release in ("v1", "v2"):
        link.unlink(missing_ok=True)
        link.symlink_to(tmp_path / release)
        # After `cd`, only a shell's variable still has the link. A service manager sets none.
        processes.append(start(f"{release}/src", PWD="" if link.parent == tmp_path else link))
    assert_split(*processes)


def test_release_that_is_not_current_yet_is_reported(start, tmp_path):
    (tmp_path / "current").symlink_to("releases/1")
    assert_split(start("releases/1"), start("releases/2"))


def test_copy_in_an_unrelated_directory_is_reported(start):
    assert_split(start("blue", module="shop.caches"), start("green", module="shop.caches"))


def test_different_keys_are_reported(start):
    assert_split(start(**networked()), start(**networked() | {"WEFT_KEY": "cd" * 32}))


@pytest.mark.parametrize("test", ["", "test_shop"])
def test_different_runtime_directories_are_reported_outside_tests(start, tmp_path_factory, test):
    first, second = (
        start(WEFT_RUNTIME_DIR=tmp_path_factory.mktemp("run"), PYTEST_CURRENT_TEST=test)
        for _ in range(2)
    )
    assert len(warnings(first)) == len(warnings(second)) == (not test)


def listed_in(register: Path) -> Callable[[], bool]:
    return lambda: register.exists() and register.stat().st_size > 0


@pytest.mark.parametrize("name", ["weft-{}/meshes-v1", "weft-{}.meshes-v1"], ids=["own", "public"])
def test_deleted_register_conceals_no_split(start: Callable[..., Worker], name: str) -> None:
    service = start(WEFT_CLUSTER="shop")
    register = Path(os.environ["WEFT_RUNTIME_DIR"], name.format(os.geteuid()))
    before = (register.read_bytes(), register.stat().st_mode)
    register.unlink()
    eventually(listed_in(register))
    assert (register.read_bytes(), register.stat().st_mode) == before
    assert_split(start(), service)


def test_register_that_another_process_has_replaced_conceals_no_split(
    start: Callable[..., Worker],
) -> None:
    service = start(WEFT_CLUSTER="shop")
    service.process.send_signal(signal.SIGSTOP)
    os.waitpid(service.process.pid, os.WUNTRACED)
    Path(os.environ["WEFT_RUNTIME_DIR"], f"weft-{os.geteuid()}/meshes-v1").unlink()
    cron = start()
    service.process.send_signal(signal.SIGCONT)
    eventually(lambda: len(warnings(cron)), 1)
    assert_split(cron, service)


def test_deleted_directory_of_the_default_register_conceals_no_split(
    start: Callable[..., Worker], tmp_path: Path
) -> None:
    service = start(WEFT_RUNTIME_DIR=tmp_path)
    directory = Path(os.environ["DEFAULT_BASE"], f"weft-{os.geteuid()}")
    directory.rename(tmp_path / "deleted")
    eventually(listed_in(directory / "meshes-v1"))
    assert_split(start(WEFT_RUNTIME_DIR=""), service)


def test_register_is_not_restored_in_a_directory_that_others_can_read(
    start: Callable[..., Worker], tmp_path: Path
) -> None:
    start(WEFT_RUNTIME_DIR=tmp_path)
    directory = Path(os.environ["DEFAULT_BASE"], f"weft-{os.geteuid()}")
    directory.chmod(0o755)
    (directory / "meshes-v1").unlink()
    # The second return of the public register follows a whole check of all of them.
    public = directory.with_suffix(".meshes-v1")
    for _ in range(2):
        public.unlink()
        eventually(listed_in(public))
    assert list(directory.iterdir()) == []


def test_separate_applications_are_not_reported(start, tmp_path):
    (tmp_path / "current").symlink_to("apps/shop")
    (tmp_path / "all").symlink_to("apps")
    processes = [start("apps/shop"), start("apps/blog")]
    processes += [start("wiki", WEFT_CLUSTER=name) for name in ("staging", "production")]
    assert [warnings(process) for process in processes] == [[]] * 4


def test_directories_that_a_seed_connects_are_not_reported(start):
    first = start(**(variables := networked()))
    second = start(**networked(), WEFT_SEED=variables["WEFT_BIND"])
    assert warnings(first) + warnings(second) == []


def test_container_without_a_seed_is_reported_once(start):
    alone = start(container="podman", WEFT_RUNTIME_DIR="")
    alone("users.invalidate(1) or users.invalidate(2)")
    assert alone.log().count("other containers") == len(warnings(alone, "other containers")) == 1
    assert warnings(start("blog", container="podman"), "other containers") == []


@pytest.mark.parametrize("join", ["weft.ready_async()", "asyncio.to_thread(weft.status)"])
def test_joining_before_the_first_cache_finds_its_project(start, tmp_path, join):
    # The main script is a launcher outside the project.
    before = f"asyncio.run({join}); __file__ = '{tmp_path}/shop/app.py'"
    plain, early = start(), start("bin", before)
    assert plain("weft.status().name") in early("weft.status().members")
    assert early.log() == ""


def test_other_users_can_read_a_register_without_descriptions(start):
    start(before="os.umask(0o077)", WEFT_CLUSTER="shop")
    base = Path(os.environ["WEFT_RUNTIME_DIR"])
    private, public = (base / f"weft-{os.geteuid()}{it}meshes-v1" for it in "/.")
    assert public.stat().st_mode & 0o777 == 0o644
    assert public.read_text().strip().splitlines() == private.read_text().splitlines()[:4]


@pytest.mark.parametrize(
    ("prefix", "mesh"),
    [(f"weft-{os.geteuid()}/", "WEFT_CLUSTER=shop"), (f"weft-{os.geteuid() + 1}.", "user with ID")],
    ids=["own", "public"],
)
def test_register_of_version_1_is_read(start, prefix, mesh):
    path = Path(os.environ["WEFT_RUNTIME_DIR"], f"{prefix}meshes-v1")
    path.parent.mkdir(mode=0o700, exist_ok=True)
    with path.open("wb", buffering=0) as register:
        register.write(b"\xff" * 1024 + (Path(__file__).parent / "fixtures/meshes-v1").read_bytes())
        fcntl.lockf(register, fcntl.LOCK_EX, 2048)
        [warning] = warnings(start(before="__file__ = '/srv/shop/app.py'"))
    assert mesh in warning

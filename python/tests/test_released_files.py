"""Workers share keys, a runtime directory and a Django store with those of each release."""

import datetime
import enum
import fcntl
import functools
import hashlib
import json
import os
import re
import shutil
import sys
import uuid
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from django.core.cache import caches
from django.db import connection
from django.test import override_settings

import weft_mesh as weft
from django_support import BACKENDS, databases, near_settings
from support import ROOT, TIMEOUT_S, WEFT, reserve_ports, run, running, worker
from weft_mesh import _rendezvous, _settings

FIXTURES = ROOT / "tests/compat/03dc0ac"
KEY_TEXTS = json.loads((FIXTURES / "recorded.json").read_bytes())["python_keys"]
FIXTURES_714BCFD = ROOT / "tests/compat/714bcfd"
KEY_TEXTS_714BCFD = json.loads((FIXTURES_714BCFD / "recorded.json").read_bytes())["python_keys"]
SLOT_BYTES = 64
SLOT_LOCKS = 3
REGISTER_SLOT_LOCKS = 2
# The alias, key, version and value of each entry in near-cache.sqlite.
ENTRIES = [
    ("default", "ann", 1, {"age": 36}),
    ("default", "ann", 2, "second version"),
    ("default", "zoë", 1, "Grüße 東京"),
    ("default", "none", 1, None),
    ("default", "counter", 1, 42),
    ("default", "expiring", 1, "v"),
    ("prefixed", "ann", 1, "prefixed"),
]


@pytest.mark.parametrize("template", KEY_TEXTS)
def test_released_key_texts_are_unchanged(cache: weft.Cache, template: str) -> None:
    function = cache.cached(key=None if template == "None" else template)(lambda a, b: None)
    texts = ["ann", "zoë", "a:b", "a\\b", "\\N"]
    values = [42, -1, *texts, None, True, False, uuid.UUID(int=0xABC), datetime.date(2024, 2, 9)]
    assert [function.key(a=value, b="x/y") for value in values] == KEY_TEXTS[template]


@pytest.mark.parametrize("template", ["None", "{a}", "user:{a}/{b}"])
def test_released_key_texts_of_further_types_are_unchanged(
    cache: weft.Cache, template: str
) -> None:
    function = cache.cached(key=None if template == "None" else template)(lambda a, b: None)
    noon = datetime.datetime.fromisoformat("2024-02-09T12:00:00")
    values = [
        *(1.5, -0.0, 1e100, Decimal("1.50"), Decimal(1000), b"\xff\0"),
        *(enum.Enum("Size", "SMALL").SMALL, enum.Flag("Mode", "READ WRITE")(3)),
        *(noon, datetime.datetime.fromisoformat("2024-02-09T13:00:00.000005+01:00")),
        *((), (1, "a:)", None, True, (uuid.UUID(int=0xABC), noon.date()))),
    ]
    assert [function.key(a=value, b="x/y") for value in values] == KEY_TEXTS_714BCFD[template]


def test_released_texts_of_a_key_function_are_unchanged(cache: weft.Cache) -> None:
    function = cache.cached(key=lambda value: value)(lambda value: None)
    values = ["names:1,2", 42, None, "\\N", (1, "a")]
    assert list(map(function.key, values)) == KEY_TEXTS_714BCFD["a key function"]


def test_released_key_texts_behind_a_wrapper_are_unchanged(
    new_cache: Callable[[], weft.Cache],
) -> None:
    def key_of(function: Callable[..., None], template: str | None = None) -> str:
        @functools.wraps(function)
        def wrapper(*args: object, **kwargs: object) -> None:
            return function("session", *args, **kwargs)

        return new_cache().cached(key=template)(wrapper).key(42)

    assert [
        key_of(lambda session, pk=None: None),
        key_of(lambda session, pk: None),
        key_of(lambda session, pk=None: None, "{pk}"),
    ] == KEY_TEXTS_714BCFD["a wrapper that inserts an argument"]


def released_directory(base: str, *parts: str) -> Path:
    """Derives the path as the release does. It depends on the user and the network namespace."""
    identity = "\0".join([*parts, str(Path("/proc/self/ns/net").readlink())])
    return Path(base, f"weft-{os.geteuid()}", hashlib.sha256(identity.encode()).hexdigest()[:16])


@pytest.mark.parametrize(
    ("settings", "parts"),
    [
        ({}, ["project", "/srv/shop"]),
        ({"cluster": "shop"}, ["cluster", "shop"]),
        ({"key": ("01", "02")}, ["networked", "weft", " None", "01"]),
        (
            {"cluster": "shop", "bind": ("127.0.0.1", 1), "key_file": Path("/srv/key")},
            ["networked", "shop", "127.0.0.1 1", "/srv/key"],
        ),
    ],
)
def test_released_directory_names_are_unchanged(settings: dict[str, Any], parts: list[str]) -> None:
    directory = _rendezvous.directory_of(_settings.Settings(**settings), Path("/srv/shop"))
    assert directory == released_directory("/dev/shm", *parts)


def test_released_source_directory_names_are_unchanged(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    assert _rendezvous._LASTING_BASE.as_posix() == "/var/tmp"
    monkeypatch.setattr(_rendezvous, "_LASTING_BASE", tmp_path)
    digest = hashlib.sha256(b"cluster\0shop\0/dev/shm").hexdigest()[:16]
    found, _ = _rendezvous.source_dirs(_settings.Settings(cluster="shop"), Path("/srv/shop"))
    name = f"weft-{os.geteuid()}/sources/{digest}"
    assert found == (f"/dev/shm/{name}", f"{tmp_path}/{name}")


@pytest.mark.parametrize(
    ("fixture", "name", "mesh"),
    [
        ("meshes-v1", f"weft-{os.geteuid()}/meshes-v1", "/srv/shop with WEFT_CLUSTER=shop, at "),
        ("weft-0.meshes-v1", f"weft-{os.geteuid() + 1}.meshes-v1", "that of the user with ID "),
    ],
    ids=["own", "public"],
)
def test_released_register_reveals_a_split(
    tmp_path: Path, fixture: str, name: str, mesh: str
) -> None:
    path = Path(os.environ["WEFT_RUNTIME_DIR"], name)
    path.parent.mkdir(mode=0o700, exist_ok=True)
    source = """
        import os, pathlib
        import weft_mesh as weft
        weft._rendezvous.default_base = lambda: pathlib.Path(os.environ["WEFT_RUNTIME_DIR"])
        __file__ = "/srv/shop/app.py"
        users = weft.Cache("users")
    """
    # This process holds the locks of the released worker. The current one lacks its cluster name.
    with path.open("wb", buffering=0) as register:
        register.write((FIXTURES_714BCFD / "register" / fixture).read_bytes())
        fcntl.lockf(register, fcntl.LOCK_EX, REGISTER_SLOT_LOCKS)
        with worker(tmp_path, source, WEFT_CLUSTER="", PYTEST_CURRENT_TEST="") as current:
            assert current(f"weft.ready({TIMEOUT_S})"), current.log()
            warnings = str(current("weft.status().warnings"))
    assert f"process {os.getpid()} of this application is in another mesh ({mesh}" in warnings


def test_released_roster_and_key_lead_to_a_sibling(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("WEFT_CLUSTER", "shop")
    directory = released_directory(os.environ["WEFT_RUNTIME_DIR"], "cluster", "shop")
    shutil.copytree(FIXTURES / "rendezvous", directory)
    run(["chmod", "-R", "u+w,go=", directory.parent])
    flags = ["--cluster=shop", f"--key-file={directory / 'key'}"]
    printed = run([sys.executable, "-m", "weft_mesh"], cwd=tmp_path).stdout
    assert printed.split() == [*flags, "--seed=127.0.0.1:35608"]

    key = (directory / "key").read_bytes()
    host = re.sub(r"[^\w.-]", "", os.uname().nodename, flags=re.ASCII)[:40]
    names = [f"{host}-py-{hashlib.sha256(key.strip()).hexdigest()[:6]}-{slot}" for slot in (0, 1)]
    # An agent plays the released worker, whose locks this process holds.
    address = f"127.0.0.1:{reserve_ports()}"
    agent = [WEFT, "agent", *flags, f"--name={names[0]}", f"--bind={address}", "--http=off"]
    with (directory / "roster-v1").open("r+b", buffering=0) as roster, running(agent, env={}):
        roster.write(address.encode())
        fcntl.lockf(roster, fcntl.LOCK_EX, SLOT_LOCKS)
        with worker(tmp_path, "import weft_mesh as weft") as current:
            assert current(f"weft.ready({TIMEOUT_S})"), current.log()
            status = current("weft.status()")
            assert (status["name"], sorted(status["members"])) == (names[1], names)

            # A released worker would find the current one in the same way.
            roster.seek(SLOT_BYTES)
            assert roster.read().decode() == status["address"].ljust(SLOT_BYTES - 1) + "\n"
            for offset in range(SLOT_LOCKS):
                with pytest.raises(BlockingIOError):
                    fcntl.lockf(roster, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, SLOT_BYTES + offset)
    assert (directory / "key").read_bytes() == key


@pytest.fixture
def copies(tmp_path: Path) -> Iterator[weft.Cache]:
    """Configures near caches over a copy of the released store, and yields their local cache."""
    shutil.copyfile(FIXTURES / "near-cache.sqlite", tmp_path / "default.sqlite3")
    near, store = near_settings(TTL=None), {"BACKEND": BACKENDS["database"], "LOCATION": "cache"}
    aliases = {"default": near, "prefixed": near | {"KEY_PREFIX": "p"}, "shared": store}
    with databases(tmp_path), override_settings(CACHES=aliases):
        assert weft.ready(TIMEOUT_S)
        yield weft.Cache(near["OPTIONS"]["NAMESPACE"], ttl=None)


def test_released_store_keeps_its_values_and_deadlines(copies: weft.Cache) -> None:
    for alias, key, version, value in [*ENTRIES, ("default", "gone", 1, "missing")]:
        assert caches[alias].get(key, "missing", version) == value
    # Only a value whose deadline was read is copied.
    assert copies.stats().fills == len(ENTRIES)


@pytest.mark.usefixtures("copies")
def test_released_store_has_the_keys_that_are_written_now() -> None:
    def stored_keys() -> list[tuple[str]]:
        with connection.cursor() as cursor:
            return sorted(cursor.execute("SELECT cache_key FROM cache"))

    released = stored_keys()
    caches["default"].clear()
    for alias, key, version, value in ENTRIES:
        caches[alias].set(key, value, None, version)
    assert stored_keys() == released


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, {"name": "django.released", "capacity": 10_000, "ttl": 60, "max_staleness": None}),
        (
            {"NAMESPACE": "released-options", "CAPACITY": 50, "TTL": 600, "MAX_STALENESS": 700},
            {"name": "released-options", "capacity": 50, "ttl": 600, "max_staleness": 700},
        ),
        (
            {"NAMESPACE": "released-repeats", "REPEAT_AFTER": 60},
            {"name": "released-repeats", "capacity": 10_000, "ttl": 60, "repeat_after": 60},
        ),
    ],
)
def test_released_django_options_and_invalidations_work(
    tmp_path: Path, options: dict[str, Any], expected: dict[str, Any]
) -> None:
    near = {"BACKEND": "weft_mesh.django.NearCache", "LOCATION": "released", "OPTIONS": options}
    store = {"BACKEND": BACKENDS["file"], "LOCATION": str(tmp_path)}
    with override_settings(CACHES={"default": near, "released": store}):
        assert weft.ready(TIMEOUT_S)
        caches["default"].set("ann", "old", None)
        assert caches["default"].get("ann") == "old"
        caches["released"].set("ann", "new", None)
        # A cache of the same name refuses other settings.
        copies = weft.Cache(**expected)
        assert copies.stats().fills == 1
        # A released worker publishes this key after its write.
        copies.invalidate(":1:ann")
        assert caches["default"].get("ann") == "new"

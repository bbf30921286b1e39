"""Workers share keys, a runtime directory and a Django store with those of release 03dc0ac."""

import datetime
import fcntl
import hashlib
import json
import os
import re
import shutil
import sys
import uuid
from collections.abc import Iterator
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
SLOT_BYTES = 64
SLOT_LOCKS = 3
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

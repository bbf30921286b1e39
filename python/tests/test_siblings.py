"""After an invalidation returns, no running worker of the host serves the old value."""

import contextlib
import os
import signal

import pytest

from support import TIMEOUT_S, RemoteError, eventually, reserve_ports, worker

APP = """
import asyncio, logging
from concurrent.futures import ThreadPoolExecutor
import weft_mesh as weft

logging.basicConfig(level=logging.INFO)
users = weft.Cache("users")
threads = ThreadPoolExecutor(4)
calls = []

def change():
    with users.changing(1):
        pass

def set_wait(seconds):
    weft._delivery._SIBLINGS_WAIT_S = seconds
"""
DJANGO = """
import django
from django.conf import settings

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHES={
        "default": {"BACKEND": "weft_mesh.django.NearCache", "LOCATION": "shared"},
        "shared": {
            "BACKEND": "django.core.cache.backends.filebased.FileBasedCache",
            "LOCATION": __file__ + ".cache",
        },
    },
)
django.setup()
from django.core.cache import cache
from django.db import transaction
from weft_mesh.django import invalidate_on_commit

@transaction.atomic
def commit():
    invalidate_on_commit(users, 1)
"""
SQLALCHEMY = """
from sqlalchemy import create_engine
from weft_mesh.sqlalchemy import invalidate_on_commit

def commit():
    with create_engine("sqlite://").begin() as connection:
        invalidate_on_commit(connection, users, 1)
"""
GEVENT = "import gevent\n"
# A wait of this length would outlast the test.
FOREVER_S = 3600
MISSED = "has not applied an invalidation in time"


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:

        def start(source="", **variables):
            process = stack.enter_context(worker(tmp_path, APP + source, **variables))
            assert process("weft.ready(60) and users.get_or_load(1, lambda: 'old')") == "old"
            return process

        yield start


def stop(process):
    process.process.send_signal(signal.SIGSTOP)
    os.waitpid(process.process.pid, os.WUNTRACED)


def begin(writer, call="users.invalidate(1)"):
    writer(f"set_wait({FOREVER_S}) or calls.append(threads.submit(lambda: {call}))")


def end(writer):
    writer(f"calls.pop().result({TIMEOUT_S})")


def assert_awaited(writer, sibling, call="users.invalidate(1)"):
    stop(sibling)
    begin(writer, call)
    with pytest.raises(RemoteError, match="TimeoutError"):
        writer("calls[-1].result(0.2)")
    sibling.process.send_signal(signal.SIGCONT)
    end(writer)


@pytest.mark.parametrize(
    ("source", "call"),
    [
        ("", "users.invalidate(1)"),
        ("", "asyncio.run(users.clear_async())"),
        ("", "change()"),
        (GEVENT, "gevent.spawn(users.invalidate, 1).get()"),
        (DJANGO, "commit()"),
        (SQLALCHEMY, "commit()"),
    ],
    ids=["invalidate", "asyncio", "changing", "gevent", "django", "sqlalchemy"],
)
def test_invalidation_waits_for_the_slowest_sibling(start, source, call):
    writer, _, slow = start(source), start(), start()
    assert_awaited(writer, slow, call)
    assert slow("users.get(1)") is None


def test_near_cache_write_waits_for_the_slowest_sibling(start):
    writer, _, slow = start(DJANGO), start(), start()
    assert_awaited(writer, slow, "cache.set('key', 1)")


def test_sibling_that_missed_a_wait_is_not_awaited_until_it_catches_up(start):
    writer, running, paused = start(), start(), start()
    stop(paused)
    writer("list(threads.map(users.invalidate, range(4)))")
    assert f"process {paused.process.pid} {MISSED}" in writer.log()
    # On a busy machine, the other one may have missed that wait too.
    with pytest.raises(RemoteError, match=f"no response from process {paused.process.pid}$"):
        writer("weft.flush(0.5)")
    begin(writer, "[users.invalidate(number) for number in range(20)]")
    end(writer)
    assert_awaited(writer, running)
    paused.process.send_signal(signal.SIGCONT)
    writer("weft.flush(60)")
    assert_awaited(writer, paused)


def test_sibling_that_was_declared_down_is_awaited(start):
    writer, _, paused = start(), start(), start()
    stop(paused)
    eventually(lambda: len(writer("weft.status().members")), 2)
    begin(writer)
    paused.process.send_signal(signal.SIGCONT)
    end(writer)
    assert paused("users.get(1)") is None


def test_replacement_of_a_late_sibling_is_awaited(start):
    writer, _, paused = start(), start(), start()
    name = paused("weft.status().name")
    stop(paused)
    writer("users.invalidate(1)")
    paused.process.kill(), paused.process.wait()
    replacement = start()
    assert replacement("weft.status().name") == name
    assert_awaited(writer, replacement)


def test_sibling_that_exits_ends_the_wait(start):
    writer, running, killed = start(), start(), start()
    stop(killed)
    begin(writer)
    eventually(lambda: running("users.get(1)"), None)
    killed.process.kill()
    end(writer)
    assert MISSED not in writer.log()


def test_other_host_is_not_awaited_and_does_not_stand_in_for_a_sibling(start, tmp_path):
    (key := tmp_path / "key").touch(mode=0o600)
    key.write_text(os.urandom(32).hex())
    (directory := tmp_path / "other").mkdir()
    here, there = (f"127.0.0.1:{reserve_ports(65)}" for _ in range(2))
    writer, sibling = (start(WEFT_KEY_FILE=key, WEFT_BIND=here) for _ in range(2))
    remote = start(WEFT_KEY_FILE=key, WEFT_BIND=there, WEFT_SEED=here, WEFT_RUNTIME_DIR=directory)
    assert_awaited(writer, sibling)
    stop(remote)
    begin(writer)
    end(writer)

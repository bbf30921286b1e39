"""Writes with default settings: killed writers, late databases, rollbacks and uncommitted rows."""

import asyncio
import contextlib
import contextvars
import os
import signal
import sqlite3
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import weft_mesh as weft
from support import TIMEOUT_S, RemoteError, Worker, eventually, until_stored, worker

# The caches have no repeat and no TTL, either of which would conceal a missing invalidation.
APP = """
import asyncio, contextlib, os, signal, sqlite3
import weft_mesh as weft

users = weft.Cache("users", ttl=None, repeat_after=0)
path, loads = os.path.dirname(__file__) + "/db", []

def query(statement):
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        return db.execute(statement).fetchone()

@users.cached(key="{id}", tags=["user:{id}"])
def name(id):
    loads.append(id)
    return query("SELECT name FROM users")[0]

def die():
    os.kill(os.getpid(), signal.SIGKILL)

RENAME = "UPDATE users SET name = 'new'"
"""
DJANGO = """
import django
from django.conf import settings

files = "django.core.cache.backends.filebased.FileBasedCache"
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": path}},
    CACHES={
        "default": {
            "BACKEND": "weft_mesh.django.NearCache", "LOCATION": "files", "OPTIONS": {"TTL": None}
        },
        "files": {"BACKEND": files, "LOCATION": path + ".cache", "TIMEOUT": None},
    },
)
django.setup()
from django.core.cache import cache, caches
from django.db import connection, transaction
from weft_mesh.django import invalidate_on_commit
"""
# Each defines `write`, which calls `after` between its commit and its invalidation.
WRITERS = {
    "changing": """
def write(after):
    with name.changing(1):
        query(RENAME), after()
""",
    "tag in asyncio": """
async def write_async(after):
    async with users.changing(tag="user:1"):
        query(RENAME), after()

write = lambda after: asyncio.run(write_async(after))
""",
    "django": DJANGO
    + """
def write(after):
    commit = connection._commit
    connection._commit = lambda: (commit(), after())
    with transaction.atomic():
        connection.cursor().execute(RENAME)
        invalidate_on_commit(name, 1)
""",
    "sqlalchemy": """
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from weft_mesh.sqlalchemy import invalidate_on_commit

def write(after):
    engine = create_engine("sqlite:///" + path)
    engine.dialect.do_commit = lambda db: (db.commit(), after())
    with Session(engine) as session, session.begin():
        session.execute(text(RENAME))
        invalidate_on_commit(session, name, 1)
""",
}
# The loads of one key that an open write keeps private, outside its own context.
PRIVATE_LOADS = 8

Start = Callable[..., Worker]


def elsewhere(function: Callable[..., Any], *args: Any) -> Any:
    """Calls a function as another request would."""
    return contextvars.Context().run(function, *args)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    with contextlib.closing(sqlite3.connect(tmp_path / "db")) as db:
        db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE users AS SELECT 'old' AS name")
    with contextlib.ExitStack() as stack:

        def start(source: str = "") -> Worker:
            process = stack.enter_context(worker(tmp_path, APP + source))
            assert process("weft.ready(60) and [name(1), name(2)]") == ["old", "old"]
            return process

        yield start


def run_until_killed(writer: Worker, expression: str) -> None:
    with pytest.raises(AssertionError, match="has exited"):
        writer(expression)
    assert writer.process.wait(TIMEOUT_S) == -signal.SIGKILL


@pytest.mark.parametrize("kind", WRITERS)
def test_writer_that_is_killed_after_its_commit_leaves_no_old_value(
    start: Start, kind: str
) -> None:
    reader = start()
    run_until_killed(start(WRITERS[kind]), "write(die)")
    eventually(lambda: reader("name(1)"), "new")
    assert reader("name(2)") == "old"


def test_commit_that_follows_the_kill_is_covered(start: Start) -> None:
    reader = start()
    run_until_killed(start(), "[(block := name.changing(1)).__enter__(), die()]")
    # The first round has come and gone.
    eventually(lambda: reader("name(1) and loads.count(1) > 1"))
    reader("query(RENAME)")
    eventually(lambda: reader("name(1)"), "new")


def test_near_cache_writer_that_is_killed_leaves_no_old_copy(start: Start) -> None:
    reader, writer = start(DJANGO), start(DJANGO)
    reader("cache.set('k', 'old')")
    eventually(lambda: reader("cache.get('k') and cache.stats().hits > 0"))
    writer("setattr(cache._shared, 'set', lambda *_: (caches['files'].set('k', 'new'), die()))")
    run_until_killed(writer, "cache.set('k', 'new')")
    eventually(lambda: reader("cache.get('k')"), "new")


def test_commit_opens_its_intent_again_in_a_new_peer(start: Start) -> None:
    source = """
def write():
    commit = connection._commit
    connection._commit = lambda: (commit(), is_current() and die())
    with transaction.atomic():
        connection.cursor().execute(RENAME)
        invalidate_on_commit(name, 1)
        weft.close()

awaited, hand_over = [], weft._peer.hand_over
weft._peer.hand_over = lambda peer, guard=None: (awaited.append(guard), hand_over(peer, guard))
is_current = lambda: awaited[-1].peer is weft._native.running_peer()
"""
    reader = start()
    run_until_killed(start(DJANGO + source), "write()")
    eventually(lambda: reader("name(1)"), "new")


@pytest.mark.parametrize("kind", WRITERS)
def test_write_costs_one_load_after_its_commit(start: Start, kind: str) -> None:
    reader, writer = start(), start(WRITERS[kind])
    # The flush delivers the intent, which must remove nothing.
    writer("write(weft.flush) or weft.flush()")
    assert reader("[name(1), name(1), name(2), loads]") == ["new", "new", "old", [1, 2, 1]]


def test_cancelled_write_causes_no_load_even_if_its_writer_dies(start: Start) -> None:
    source = """
def write():
    with name.changing(1) as write:
        write.cancel()
        raise ConnectionRefusedError
"""
    reader, writer = start(), start(source)
    with pytest.raises(RemoteError, match="ConnectionRefusedError"):
        writer("write()")
    assert writer("weft.flush() or [name(1), loads]") == ["old", [1, 2]]
    # The rounds of another key show that the survivor has acted on the death.
    run_until_killed(writer, "[(block := name.changing(2)).__enter__(), die()]")
    eventually(lambda: reader("name(2) and loads.count(2) > 2"))
    assert reader("[name(1), loads.count(1)]") == ["old", 1]


def test_child_of_a_fork_leaves_the_intent_to_its_parent(start: Start) -> None:
    source = """
def write():
    with name.changing(1) as write:
        if not os.fork():
            write.cancel()
            return True
        assert os.wait()[1] == 0
        query(RENAME), die()
"""
    reader = start()
    run_until_killed(start(source), "write() and os._exit(0)")
    eventually(lambda: reader("name(1)"), "new")


def test_block_waits_for_no_sibling_that_has_exited(start: Start) -> None:
    sibling, writer = start(), start(WRITERS["changing"])
    sibling.process.kill(), sibling.process.wait()
    writer("write(int)")
    assert not writer.log()


def test_block_continues_without_an_acknowledgement(start: Start) -> None:
    sibling, writer = start(), start(WRITERS["changing"])
    sibling.process.send_signal(signal.SIGSTOP)
    os.waitpid(sibling.process.pid, os.WUNTRACED)
    writer("write(int)")
    assert f"no response from process {sibling.process.pid}" in writer.log()
    sibling.process.send_signal(signal.SIGCONT)
    eventually(lambda: sibling("name(1)"), "new")


def test_block_that_is_interrupted_before_its_body_invalidates_nothing(
    cache: weft.Cache, published: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def cancelled(*_: object) -> None:
        raise asyncio.CancelledError

    async def write() -> None:
        async with block:
            pytest.fail("the body has run")

    block = cache.changing(1)
    monkeypatch.setattr("weft_mesh._peer.hand_over_async", cancelled)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(write())
    assert (cache.get_or_load(1, list) is cache.get(1), published) == (True, [])
    with block:
        pass
    assert published == ["1"]


def test_repeat_removes_an_old_value_by_default(start: Start) -> None:
    """A lagging replica and an invalidation before the commit both let it be loaded again."""
    source = """
default = weft.Cache("default", ttl=None)
read = lambda: [default.get_or_load(1, lambda: name.__wrapped__(1)), name(1)]
"""
    reader, writer = start(source), start(source)
    reader("read()")
    writer("name.invalidate(1), default.invalidate(1), weft.flush()")
    assert reader("read()") == writer("read()") == ["old", "old"]
    writer("query(RENAME)")
    eventually(lambda: [reader("read()"), writer("read()")], [["new", "old"]] * 2)


def test_near_cache_has_no_repeat_by_default(start: Start) -> None:
    process = start(DJANGO + "default = weft.Cache('default')\n")
    process("cache.set('k', 1), cache.get('k')")
    # Two later repeats in a row outlast any that the write has queued.
    for _ in range(2):
        process("default.invalidate(1), default.get_or_load(1, int)")
        eventually(lambda: process("default.get(1)"), None)
    assert process("[cache.get('k'), cache.stats().hits]") == [1, 1]


@pytest.mark.parametrize("target", [{"key": 1}, {"tag": "t"}], ids=["key", "tag"])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_uncommitted_row_does_not_outlive_its_block(
    cache: weft.Cache, target: dict[str, Any], is_cancelled: bool
) -> None:
    read = cache.cached(key="{key}", tags=["t"])(lambda key, value: value)
    assert weft.ready()
    with cache.changing(1) if "key" in target else cache.changing(**target) as write:
        # The block's own loads do not use up those of a thread that it has started.
        for _ in range(2 * PRIVATE_LOADS):
            read(1, "uncommitted")
        for _ in range(PRIVATE_LOADS):
            assert elsewhere(lambda: (read(1, "uncommitted"), cache.get(1)))[1] is None
        assert elsewhere(lambda: (read(1, "uncommitted"), cache.get(1)))[1] == "uncommitted"
        write.cancel() if is_cancelled else None
    assert read(1, "committed") == "committed"


@pytest.mark.parametrize("ending", ["commit", "cancel", "raise"])
def test_load_without_tags_outlives_the_block_of_a_tag_only_if_that_succeeds(
    cache: weft.Cache, ending: str
) -> None:
    untagged = cache.cached(key="{key}")(lambda key: "written")
    assert weft.ready()
    with contextlib.suppress(LookupError), cache.changing(tag="t") as write:
        elsewhere(cache.get_or_load, 1, lambda: "written")
        elsewhere(untagged, 2)
        elsewhere(lambda: cache.get_or_load(3, lambda: "committed", tags=["u"]))
        if ending == "cancel":
            write.cancel()
        elif ending == "raise":
            raise LookupError
    kept = "written" if ending == "commit" else None
    assert [cache.get(1), cache.get(2), cache.get(3)] == [kept, kept, "committed"]


@pytest.mark.parametrize("target", [{"key": 1}, {"tag": "t"}], ids=["key", "tag"])
def test_load_that_spans_a_cancelled_block_is_not_stored(
    cache: weft.Cache, target: dict[str, Any]
) -> None:
    def roll_back() -> None:
        with cache.changing(1) if "key" in target else cache.changing(**target) as write:
            write.cancel()

    assert weft.ready()
    cache.get_or_load(1, lambda: elsewhere(roll_back) or "uncommitted", tags=["t"])
    assert cache.get(1) is None


def test_uncommitted_row_in_a_new_peer_does_not_outlive_its_block(cache: weft.Cache) -> None:
    with cache.changing(1) as write:
        weft.close()
        elsewhere(until_stored, cache, 1, lambda: cache.get_or_load(1, lambda: "uncommitted"))
        write.cancel()
    assert cache.get(1) is None


def test_coroutines_beside_a_block_keep_their_hits_and_fills(cache: weft.Cache) -> None:
    async def main() -> None:
        entered, ended = asyncio.Event(), asyncio.Event()

        async def write() -> None:
            async with cache.changing(1, 2):
                entered.set()
                await ended.wait()

        cache.get_or_load(1, lambda: "old")
        writer = asyncio.create_task(write())
        await entered.wait()
        assert cache.get(1) == "old"
        assert until_stored(cache, 2, lambda: cache.get_or_load(2, lambda: "old")) == "old"
        ended.set()
        await writer

    assert weft.ready()
    asyncio.run(main())


@pytest.mark.parametrize("tags", [(), ["t"]], ids=["key", "tag"])
def test_waiters_share_no_private_value_and_cause_no_stampede(
    cache: weft.Cache, tags: list[str]
) -> None:
    loads: list[int] = []

    async def load() -> int:
        loads.append(number := len(loads))
        await asyncio.sleep(0)
        return number

    async def read_all() -> list[int]:
        reads = (cache.get_or_load_async(1, load, tags=tags) for _ in range(100))
        return await asyncio.gather(*reads)

    assert weft.ready()
    with cache.changing(tag="t") if tags else cache.changing(1):
        values = elsewhere(asyncio.run, read_all())
    assert sorted(values) == [*range(PRIVATE_LOADS), *[PRIVATE_LOADS] * (100 - PRIVATE_LOADS)]


def test_overlapping_writes_do_not_starve_waiters(cache: weft.Cache) -> None:
    loads: list[None] = []

    async def load() -> None:
        # Each third load begins another write, which would keep eight more private.
        loads.append(None)
        if len(loads) % 3 == 0:
            elsewhere(blocks.enter_context, cache.changing(1))
        await asyncio.sleep(0)

    async def read_all() -> None:
        await asyncio.gather(*(cache.get_or_load_async(1, load) for _ in range(100)))

    assert weft.ready()
    with cache.changing(1), contextlib.ExitStack() as blocks:
        elsewhere(asyncio.run, read_all())
    assert len(loads) <= 12


@pytest.mark.parametrize("first", ["loader", "empty list", "function"])
def test_call_with_tags_loads_a_value_without_any_again(
    cache: weft.Cache, first: str, caplog: pytest.LogCaptureFixture
) -> None:
    function = cache.cached(key="{key}")(lambda key: "plain")
    assert weft.ready()
    for key in range(200):
        {
            "loader": lambda key: cache.get_or_load(key, lambda: "plain"),
            "empty list": lambda key: cache.get_or_load(key, lambda: "plain", tags=[]),
            "function": function,
        }[first](key)
        assert cache.get_or_load(key, lambda: "miss", tags=[]) == "plain"
        assert cache.get_or_load(key, lambda: "old", tags=["t"]) == "old"
        assert cache.get_or_load(key, lambda: "miss", tags=iter(["t"])) == "old"
        assert cache.get_or_load(key, lambda: "miss") == "old"
    cache.invalidate_tag("t")
    assert cache.get_or_load(1, lambda: "new", tags=["t"]) == "new"
    assert not caplog.text


def test_call_with_tags_accepts_the_value_of_a_function_with_tags(cache: weft.Cache) -> None:
    assert weft.ready()
    cache.cached(key="{key}", tags=["t"])(lambda key: "function")(1)
    assert cache.get_or_load(1, lambda: "miss", tags=["t"]) == "function"


def test_call_with_tags_gets_no_expired_value_without_any(new_cache: Any) -> None:
    cache = new_cache(ttl=0.01, grace=TIMEOUT_S)
    assert weft.ready()
    cache.get_or_load(1, lambda: "plain")
    eventually(lambda: cache.get(1), None)
    assert cache.get_or_load(1, lambda: 1 / 0) == "plain"
    with pytest.raises(ZeroDivisionError):
        cache.get_or_load(1, lambda: 1 / 0, tags=["t"])


def test_call_with_tags_joins_no_load_without_any(cache: weft.Cache) -> None:
    entered, released = threading.Event(), threading.Event()

    def plain() -> str:
        entered.set()
        assert released.wait(TIMEOUT_S)
        return "plain"

    assert weft.ready()
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(cache.get_or_load, 1, plain)
        assert entered.wait(TIMEOUT_S)
        try:
            assert cache.get_or_load(1, lambda: "tagged", tags=["t"]) == "tagged"
        finally:
            released.set()
        assert first.result() == "plain"
    assert cache.get_or_load(1, lambda: "tagged", tags=["t"]) == "tagged"

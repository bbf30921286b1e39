"""`changing` and `snapshot`, and the classification of SQL statements."""

import asyncio
import contextlib
import contextvars
import functools
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

import weft_mesh as weft
from support import TIMEOUT_S, eventually, until_stored
from weft_mesh import _transactions
from weft_mesh._orm.sql import may_write, routines_in


def elsewhere(function, *args, **kwargs):
    """Calls a function as another request would."""
    return contextvars.Context().run(function, *args, **kwargs)


@pytest.fixture
def read(cache):
    return cache.cached(key="{key}", tags=["tag:{key}"])(lambda key, value: value)


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("form", ["function", "keys", "tag"])
def test_changing_invalidates_at_its_end_and_bypasses_every_cache(
    cache, new_cache, read, form, fails
):
    blocks = {
        "function": read.changing(1),
        "keys": cache.changing(2, 1),
        "tag": cache.changing(tag="tag:1"),
    }
    other = new_cache()
    read(1, "old"), other.get_or_load(1, lambda: "old")
    with contextlib.suppress(KeyError), blocks[form]:
        assert read(1, "mine") == other.get_or_load(1, lambda: "mine") == "mine"
        assert elsewhere(read, 1, "miss") == "old"
        assert read(1, "mine") == "mine"
        if fails:
            raise KeyError
    assert (read(1, "new"), other.get(1)) == ("new", "old")


def test_changing_that_is_cancelled_covers_a_late_commit(new_cache):
    cache = new_cache(ttl=None)

    async def write():
        async with cache.changing(1):
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(write())
    cache.get_or_load(1, lambda: "old")
    eventually(lambda: cache.get(1), None)


def test_changing_is_in_doubt_only_after_an_error_that_leaves_it(cache, doubted):
    with cache.changing("handled"), contextlib.suppress(sqlite3.IntegrityError):
        raise sqlite3.IntegrityError
    with contextlib.suppress(sqlite3.IntegrityError), cache.changing("raised"):
        raise sqlite3.IntegrityError
    assert doubted == ["raised"]


def test_changing_blocks_that_nest_end_with_the_outer_cache(cache, published):
    with cache.changing("user"), cache.changing("page"), cache.changing("site"):
        cache.invalidate("index")
    assert published[-4:] == ["user", "page", "site", "index"]


def test_transaction_without_a_block_is_reported(read, caplog):
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        read(1, db)
        with weft.snapshot():
            db.execute("BEGIN")
            read(2, db)
            assert not caplog.text
            elsewhere(read, 3, db)
    assert "sqlite3 connection in a transaction" in caplog.text


def test_block_that_moves_between_contexts_is_reported(caplog):
    elsewhere((block := weft.snapshot()).__enter__)
    elsewhere(block.__exit__, None, None, None)
    assert "async def" in caplog.text


def test_transaction_with_too_many_changes_empties_their_caches(cache, read, monkeypatch):
    monkeypatch.setattr(_transactions, "PENDING_MAX", 3)
    with cache.changing(0):
        for key in range(10):
            cache.invalidate(key)
            elsewhere(until_stored, cache, key, functools.partial(read, key, "old"))
        assert len(_transactions.entered()[0].pending) <= 3
    assert [cache.get(key) for key in range(10)] == [None] * 10


@pytest.mark.parametrize(
    ("method", "argument"), [("invalidate", 1), ("invalidate_tag", "tag:1")], ids=["key", "tag"]
)
def test_snapshot_stores_only_what_has_not_changed_since(cache, read, method, argument):
    with weft.snapshot():
        getattr(cache, method)(argument)
        with weft.snapshot():
            assert (read(1, "old"), read(2, "same")) == ("old", "same")
        assert (cache.get(1), cache.get(2)) == (None, "same")
    assert read(1, "new") == cache.get(1) == "new"


def test_snapshot_keeps_results_in_a_later_cache_or_peer_to_itself(cache, new_cache):
    async def main():
        async with weft.snapshot():
            later = new_cache()
            assert (later.get_or_load(1, int), later.get(1)) == (0, None)
            weft.close()
            assert [cache.get_or_load(1, lambda n=n: n) for n in range(3)] == [0, 0, 0]
            assert elsewhere(cache.get, 1) is None
        assert cache.get_or_load(1, lambda: "new") == "new"

    asyncio.run(main())


def test_snapshot_whose_own_results_are_replaced_causes_no_warning(new_cache, caplog):
    with weft.snapshot():
        cache = new_cache()
        assert [cache.get_or_load(key, int) for key in range(200)] == [0] * 200
    assert [cache.get_or_load(key, lambda: 1) for key in range(200)] == [1] * 200
    assert not caplog.text


@pytest.mark.parametrize("waits_in_snapshot", [False, True])
def test_snapshot_shares_no_error(cache, waits_in_snapshot):
    entered, released = threading.Event(), threading.Event()

    def missing():
        entered.set()
        assert released.wait(TIMEOUT_S)
        raise KeyError

    def load(loader, is_in_snapshot):
        with weft.snapshot() if is_in_snapshot else contextlib.nullcontext():
            return cache.get_or_load(1, loader)

    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(load, missing, True)
        assert entered.wait(TIMEOUT_S)
        [flight] = cache._table.open().values()
        second = pool.submit(load, lambda: "found", waits_in_snapshot)
        eventually(lambda: bool(flight.wakers) if waits_in_snapshot else second.done())
        released.set()
        assert (type(first.exception()), second.result()) == (KeyError, "found")


@pytest.mark.parametrize(
    "statement",
    [
        'SELECT "t"."update", t.delete, last_update, updated_at FROM t WHERE a = \'delete\'',
        "/* update */ -- a; b\r\n(select 1) UNION (SELECT string_agg(a, '; '));",
        "WITH a AS (SELECT 1) SELECT * FROM a",
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SAVEPOINT a",
        "BEGIN IMMEDIATE ",
    ],
)
def test_statement_that_reads(statement):
    assert not may_write(statement)


@pytest.mark.parametrize(
    "statement",
    [
        "update t set a = 1",
        "/* select */ INSERT INTO t VALUES (1)",
        "WITH a AS (DELETE\nFROM t RETURNING *) SELECT * FROM a",
        "SELECT ';--'; TRUNCATE t",
        "SELECT $a$'$a$; DELETE FROM t WHERE a = ''",
        "SELECT a INTO u FROM t",
        "SELECT a FROM t FOR UPDATE",
        "CALL rename(1)",
        "BEGIN rename(1); END;",
        "select_and_rename",
        b"SELECT 1",
    ],
)
def test_statement_that_may_write(statement):
    assert may_write(statement)


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("SELECT rename(1)", ["rename"]),
        ('select * from shop."Rename it" /* a */ (1)', ["rename_it"]),
        ("SELECT shop.count(id) FROM t", ["count"]),
        ("SELECT COUNT(*), 1+MAX(rename\n(id)) FROM t", ["rename"]),
        ("SELECT COUNT(*) FROM (SELECT 1) t WHERE (a IN (1) AND NOT (lower(b) = 'f(1)'))", []),
        ("SELECT $$'$$, `rename`(), ''", ["rename"]),
    ],
)
def test_statement_that_calls_a_routine(statement, expected):
    assert routines_in(statement) == expected


@seed(1)
@settings(database=None, deadline=None)
@given(st.binary().map(lambda it: it.decode("latin-1")), st.text("'\"/*-;( \nselct"))
def test_statement_with_arbitrary_text(text, syntax):
    literal = (text + syntax).replace("\\", "").replace("$", "").replace("'", "''")
    assert not may_write(f"SELECT '{literal}'")
    assert not routines_in(f"SELECT '{literal}'")
    assert routines_in(f"SELECT '{literal}', rename({syntax}")
    assert may_write(f"SELECT '{literal}'; DELETE FROM t {syntax}")

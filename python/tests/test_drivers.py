"""A loader that reaches a driver's connection, by any route, depends on its transaction."""

import asyncio
import contextlib
import contextvars
import functools
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import aiosqlite
import pytest
from asgiref.local import Local
from django.utils.functional import SimpleLazyObject
from sqlalchemy import create_engine, text

import weft_mesh as weft
from weft_mesh import _references

WARNING = "connection in a transaction"
DB = None
LOCAL = threading.local()


class Connection(sqlite3.Connection):
    pass


class Repository:
    __slots__ = ("_db",)

    def __init__(self, db):
        self._db = db

    @property
    def link(self):
        return self._db

    def read(self):
        return query(self.link)


def query(db):
    return db.execute("SELECT 1").fetchone()


def local_db():
    return LOCAL.db


def loaders(db):
    variable, cursor = contextvars.ContextVar("db", default=db), db.cursor()
    request = SimpleNamespace(app={"database": db})
    (local := Local()).db = db
    by_thread = {threading.get_ident(): db}
    return {
        "asgiref": lambda: query(local.db),
        "closure": lambda: query(db),
        "cursor": lambda: query(cursor),
        "default": lambda db=db: query(db),
        "global": lambda: next(query(DB) for _ in "1"),
        "item": lambda: query(request.app["database"]),
        "local": lambda: query(local_db()),
        "method": Repository(db).read,
        "partial": functools.partial(query, db=db),
        "thread": lambda: query(by_thread[threading.get_ident()]),
        "variable": lambda: query(variable.get()),
    }


# As a global named `db`, this would give every search a route to the connection.
@pytest.fixture(name="db")
def connect(monkeypatch):
    connection = sqlite3.connect(":memory:", factory=Connection, check_same_thread=False)
    monkeypatch.setattr(sys.modules[__name__], "DB", connection)
    LOCAL.db = connection
    with contextlib.closing(connection):
        yield connection


@pytest.mark.parametrize("route", list(loaders(SimpleNamespace(cursor=object))))
def test_function_that_reaches_a_connection_is_not_independent(cache, db, route):
    loader = loaders(db)[route]
    read = cache.cached(key="{number}")(lambda number: loader())
    with create_engine("sqlite://").connect() as writer:
        writer.execute(text("CREATE TABLE t (a)"))
        assert [read(1), read(1)] == [(1,), (1,)]
    assert read.stats().not_stored == {"transaction": 2}


@pytest.mark.parametrize("route", ["closure", "cursor", "default", "partial"])
def test_first_load_in_a_transaction_is_reported(cache, db, route, caplog):
    loader = loaders(db)[route]
    for key in range(50):
        cache.get_or_load(key, loader)
    with weft.snapshot():
        db.execute("BEGIN")
        cache.get_or_load("inside", loader)
    assert not caplog.text
    cache.get_or_load("outside", loader)
    assert WARNING in caplog.text


def test_thread_outside_the_block_is_reported(cache, db, caplog):
    read = cache.cached(key="1")(query)
    with ThreadPoolExecutor(1) as pool, weft.snapshot():
        db.execute("BEGIN")
        pool.submit(read, db).result()
    assert f"query uses a sqlite3 {WARNING}" in caplog.text


def test_asynchronous_connection_is_reported(cache, caplog):
    async def main():
        async with aiosqlite.connect(":memory:") as db:
            await db.execute("BEGIN")
            await cache.get_or_load_async(1, lambda: db.execute_fetchall("SELECT 1"))

    asyncio.run(main())
    assert WARNING in caplog.text


def test_search_ignores_unused_connections_and_runs_no_code(cache, db, caplog):
    evaluated = []
    request = SimpleNamespace(db=db, user=SimpleLazyObject(lambda: evaluated.append(1)), path="/")
    request.parent = request
    db.execute("BEGIN")
    assert cache.get_or_load(1, lambda: request.parent.path or request.user.name) == "/"
    found = _references.reachable(lambda: request.parent.path or request.user.name)
    assert id(db) not in map(id, found)
    assert (caplog.text, evaluated) == ("", [])

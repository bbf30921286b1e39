"""PostgreSQL is asked whether a transaction has written, but only by a call that may do so."""

import asyncio
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from django.core.cache import caches
from django.db import connection, connections, transaction
from django.db.utils import ConnectionHandler
from sqlalchemy import create_engine, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import weft_mesh as weft
from apps.postgres.database import new_primary
from django_support import stores
from support import eventually
from weft_mesh._orm.routines import rows_of

pytestmark = pytest.mark.xdist_group("probes")
each_async_driver = pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])

PRICE = text("SELECT price FROM prices")
READ, WRITE = text("SELECT harmless()"), text("SELECT raise_price()")


@pytest.fixture(scope="module")
def postgres():
    with new_primary() as postgres:
        postgres.execute("""
            CREATE TABLE prices AS SELECT 10 AS price;
            CREATE FUNCTION harmless() RETURNS int LANGUAGE sql AS 'SELECT 1';
            CREATE FUNCTION raise_price() RETURNS void LANGUAGE sql
                AS 'UPDATE prices SET price = 99';
        """)
        yield postgres


@pytest.fixture
def url(postgres):
    return f"postgresql+{{}}://weft@127.0.0.1:{postgres.info.port}/postgres".format


@pytest.fixture
def engine(url):
    yield (engine := create_engine(url("psycopg")))
    engine.dispose()


@pytest.fixture(autouse=True)
def probes(_private_mesh, monkeypatch):
    """Lists the statements that Weft sends itself."""
    sent = []
    monkeypatch.setattr(
        "weft_mesh._orm.sqlalchemy.rows_of", lambda db, sql: sent.append(sql) or rows_of(db, sql)
    )
    monkeypatch.setattr("weft_mesh._orm.routines.CATALOG_AGE_MAX_S", 3_600)
    assert weft.ready()
    return sent


@pytest.fixture
def price(cache, engine, probes):
    """A cached query, whose result is already stored."""
    price = cache.cached(key="price")(lambda db: db.scalar(PRICE))
    with Session(engine) as db:
        assert price(db) == 10
    probes.clear()
    return price


def in_async_session(url, function):
    async def main():
        engine = create_async_engine(url)
        try:
            async with AsyncSession(engine) as db:
                await function(db)
        finally:
            await engine.dispose()

    asyncio.run(main())


def test_routine_is_checked_only_at_a_cached_call_which_keeps_its_hit(cache, engine, price, probes):
    with Session(engine) as db:
        db.execute(READ), db.execute(READ)
        assert not probes
        assert [price(db), price(db), len(probes)] == [10, 10, 1]
        db.execute(READ)
        assert (cache.get("price"), len(probes)) == (10, 2)
        db.execute(WRITE)
        assert (price(db), cache.get("price")) == (99, None)
    assert (price.stats().hits, price.stats().bypasses, cache.get("price")) == (2, 1, 10)


@each_async_driver
def test_routine_is_checked_by_a_coroutine(cache, url, price, probes, driver):
    async def request(db):
        assert await cache.get_or_load_async("async", lambda: db.scalar(PRICE)) == 10
        await db.execute(READ)
        probes.clear()
        # A synchronous function cannot query this session, nor check it.
        assert (price(None), len(probes)) == (10, 0)
        assert await cache.get_or_load_async("async", lambda: db.scalar(text("SELECT 0"))) == 10
        await db.execute(WRITE)
        assert await cache.get_or_load_async("async", lambda: db.scalar(PRICE)) == 99

    in_async_session(url(driver), request)
    assert (cache.get("async"), len(probes)) == (10, 2)


@each_async_driver
def test_child_task_leaves_the_connection_alone(cache, url, probes, driver):
    @cache.cached
    async def rate(currency):
        return currency

    async def request(db):
        await db.execute(READ)
        await asyncio.gather(rate("EUR"), rate("EUR"), db.execute(WRITE))
        assert (rate.stats().hits, probes) == (1, [])
        assert await cache.get_or_load_async("price", lambda: db.scalar(PRICE)) == 99

    in_async_session(url(driver), request)
    assert cache.get("price") is None


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_leaves_the_connection_alone(cache, engine, probes):
    with Session(engine) as db:
        db.execute(READ)
        if not (pid := os.fork()):
            try:
                weft.ready()
                results = [cache.get_or_load(1, lambda n=n: db and n) for n in range(2)]
                weft.close()
                os._exit((results, probes) != ([0, 0], []))
            finally:
                os._exit(1)
        assert (os.waitpid(pid, 0)[1], db.scalar(PRICE)) == (0, 10)


def test_misses_that_begin_their_transactions_share_one_probe(cache, engine, probes):
    for key in range(5):
        with Session(engine) as db:
            assert cache.get_or_load(key, lambda: db.scalar(PRICE)) == cache.get(key) == 10
    assert len(probes) == 1


def test_write_through_the_cursor_of_the_driver_is_not_stored(cache, engine, price):
    price.invalidate()
    with Session(engine) as db:
        db.connection().connection.cursor().execute("UPDATE prices SET price = 99")
        assert price(db) == 99
    assert cache.get("price") is None


def test_nested_hit_in_doubt_makes_its_caller_dependent(cache, engine):
    with Session(engine) as db:
        # No search looks inside this iterator.
        inner = iter(cache.cached(key="inner")(lambda: db.scalar(PRICE)), None)
        assert next(inner) == 10
        page = cache.cached(key="page")(lambda: next(inner))
        db.execute(READ)
        assert page() == 10
        db.execute(text("UPDATE prices SET price = 99"))
        assert page() == 99


@pytest.mark.parametrize("is_broken", [False, True])
def test_failed_transaction_keeps_its_hits(postgres, engine, price, is_broken):
    with Session(engine) as db:
        pid = db.scalar(text("SELECT pg_backend_pid()"))
        if is_broken:
            postgres.execute("SELECT pg_terminate_backend(%s, 60000)", [pid])
        else:
            with pytest.raises(DBAPIError, match="division"):
                db.scalar(text("SELECT 1 / 0"))
        assert [price(db), price(db), price.stats().hits] == [10, 10, 2]


def test_grace_covers_a_failed_query_with_a_routine(new_cache, engine):
    divisors, cache = [0, 1], new_cache(ttl=0.05, grace=3_600)
    query = text("SELECT harmless() / :divisor")
    report = cache.cached(key="report")(lambda db: db.scalar(query, {"divisor": divisors.pop()}))
    with Session(engine) as db:
        assert report(db) == 1
        eventually(lambda: cache.get("report"), None)
        assert (report(db), divisors) == (1, [])


def test_doubt_of_another_thread_leaves_a_function_with_its_own_session_cached(cache, engine):
    @cache.cached
    def price():
        with Session(engine) as own:
            return own.scalar(PRICE)

    with Session(engine) as db, ThreadPoolExecutor(1) as pool:
        pool.submit(db.execute, READ).result()
        assert [price(), price(), price.stats().hits] == [10, 10, 1]


@pytest.fixture
def django(postgres: Any) -> Iterator[None]:
    """Makes the server this thread's default database."""
    settings = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "weft"}
    settings |= {"HOST": "127.0.0.1", "PORT": postgres.info.port}
    previous = connections["default"]
    connections["default"] = ConnectionHandler({"default": settings})["default"]
    yield
    connection.close()
    connections["default"] = previous


@pytest.mark.usefixtures("django")
@pytest.mark.parametrize(("function", "hits"), [("harmless", 1), ("raise_price", 0)])
def test_near_cache_keeps_its_hits_after_a_routine_that_only_reads(
    tmp_path: Path, function: str, hits: int
) -> None:
    with stores("database", tmp_path, ""):
        near = caches["default"]
        near.set("k", 1), near.get("k")
        with transaction.atomic():
            connection.cursor().execute(f"SELECT {function}()")
            assert near.get("k") == 1
            transaction.set_rollback(True)
        assert near.stats().hits == hits


@pytest.mark.usefixtures("django")
def test_django_transaction_from_raw_sql_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    transaction.atomic(int)()
    assert not caplog.text
    connection.cursor().execute("begin;")
    assert "began with raw SQL" in caplog.text

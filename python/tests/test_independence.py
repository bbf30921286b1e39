"""A function that uses no database is cached whatever the caller's transaction has done."""

import asyncio
import collections
import contextlib
import contextvars
import functools
from types import SimpleNamespace

import pytest
from django.db import connection, models, transaction
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

import weft_mesh as weft
from django_support import databases

RUNS = []


class Orm:
    """Runs statements in the caller's transaction, which `batch` opens."""

    def __init__(self, batch, execute):
        self.batch, self.execute = batch, execute

    def write(self):
        self.execute("INSERT INTO t VALUES (1)")


@pytest.fixture(params=["django", "sqlalchemy"])
def orm(request, _private_mesh, tmp_path):
    RUNS.clear()
    assert weft.ready()
    if request.param == "django":
        with databases(tmp_path):
            connection.cursor().execute("CREATE TABLE t (a)")
            yield Orm(transaction.atomic, lambda sql: connection.cursor().execute(sql).fetchall())
        return
    engine = create_engine(f"sqlite:///{tmp_path}/db")
    with Session(engine) as session:
        session.execute(text("CREATE TABLE t (a)"))
        session.commit()

        def execute(sql):
            result = session.execute(text(sql))
            return result.all() if result.returns_rows else None

        yield Orm(functools.partial(committing, session), execute)
    engine.dispose()


@contextlib.contextmanager
def committing(session):
    yield
    session.commit()


def fetch_rate(currency):
    RUNS.append(currency)
    return len(RUNS)


async def fetch_rate_async(currency):
    return fetch_rate(currency)


def hidden(function):
    """Returns a function that calls another by a route that no search of variables finds."""
    rounds = iter(lambda: function, None)
    return lambda number: next(rounds)(number)


@pytest.mark.parametrize("is_warm", [False, True])
@pytest.mark.parametrize("form", ["plain", "nested", "key function", "async", "loader"])
def test_batch_loads_once(cache, new_cache, orm, form, is_warm):
    plain, awaited = cache.cached(fetch_rate), new_cache().cached(fetch_rate_async)
    rate = {
        "plain": plain,
        "nested": new_cache().cached(lambda currency: plain(currency)),
        "key function": new_cache().cached(key=lambda currency: currency)(fetch_rate),
        "async": lambda currency: asyncio.run(awaited(currency)),
        "loader": lambda currency: cache.get_or_load(currency, lambda: fetch_rate(currency)),
    }[form]
    rate("EUR") if is_warm else None
    with orm.batch():
        for _ in range(50):
            orm.write()
            assert rate("EUR") == 1
    assert (rate("EUR"), RUNS) == (1, ["EUR"])


@pytest.mark.parametrize("writes", [False, True])
def test_invalidation_during_a_transaction_costs_one_load(cache, orm, writes):
    rate = cache.cached(fetch_rate)
    with orm.batch():
        orm.write() if writes else orm.execute("SELECT * FROM t")
        assert [rate("EUR"), rate.invalidate("EUR"), rate("EUR"), rate("EUR")] == [1, None, 2, 2]


@pytest.mark.parametrize("warm", ["none", "inner", "outer"])
def test_function_that_calls_a_query_is_dependent(cache, orm, warm):
    count = cache.cached(key="count {number}")(
        hidden(lambda _: len(orm.execute("SELECT * FROM t")))
    )
    page = cache.cached(key="page {number}")(hidden(count))
    with orm.batch():
        # The outer function then sees only a hit.
        count(1) if warm != "none" else None
        page(1) if warm == "outer" else None
    with orm.batch():
        orm.write()
        assert [page(1), count(1), orm.write(), page(1)] == [1, 1, None, 2]
        assert contextvars.Context().run(cache.get, "page 1") == (0 if warm == "outer" else None)


@pytest.mark.parametrize(
    "form", ["omitted", "key function", "object", "tuple", "closure", "part", "helper", "get"]
)
def test_data_outside_the_key_is_dependent(cache, orm, form):
    class Row:
        id, name = 1, "uncommitted"

    def helper():
        return name

    name, pair = Row.name, collections.namedtuple("Pair", "id name")
    cache.get_or_load("row", lambda: orm.execute("SELECT 1"))
    load = {
        "omitted": lambda: cache.cached(key="{number}")(lambda number, name: name)(1, name),
        "object": lambda: cache.cached(key="{row.id}")(lambda row: row.name)(Row()),
        "key function": lambda: cache.cached(key=lambda n, _: n)(lambda _, name: name)(1, name),
        "tuple": lambda: cache.cached(key="{row.id}")(lambda row: row.name)(pair(1, name)),
        "closure": lambda: cache.get_or_load(1, lambda: name),
        "part": lambda: cache.get_or_load(f"{name}s", lambda: name),
        "helper": lambda: cache.get_or_load(1, lambda: helper() * 1),
        "get": lambda: cache.cached(hidden(lambda _: cache.get("row", name)))(1),
    }[form]
    with orm.batch():
        orm.write()
        assert load() == "uncommitted"
    assert cache.stats().entries == 1


@pytest.mark.usefixtures("orm")
def test_changing_block_bypasses_an_independent_function(cache):
    rate = cache.cached(fetch_rate)
    with contextlib.ExitStack() as stack:
        assert rate("EUR") == 1
        stack.enter_context(cache.changing("other"))
        assert [rate("EUR"), rate("EUR")] == [2, 3]
    assert rate("EUR") == 1


class Item(models.Model):
    class Meta:
        app_label = "independence"


@pytest.mark.parametrize("copy", [None, False])
@pytest.mark.parametrize("form", ["hidden", "inside an object"])
def test_lazy_query_set_is_dependent(new_cache, tmp_path, form, copy):
    def items(_number):
        return SimpleNamespace(rows=Item.objects.all())

    function = {"hidden": hidden(lambda _: [Item.objects.all()]), "inside an object": items}[form]
    cached = new_cache(copy=copy).cached(function)

    def count():
        result = cached(1)
        return len(result[0] if form == "hidden" else result.rows)

    with databases(tmp_path):
        with connection.schema_editor() as editor:
            editor.create_model(Item)
        with transaction.atomic():
            Item.objects.create()
            assert count() == 1
            transaction.set_rollback(True)
        assert count() == 0


def test_lazy_query_set_shares_no_uncommitted_rows(cache, tmp_path):
    items = cache.cached(lambda: Item.objects.all())
    with databases(tmp_path):
        with connection.schema_editor() as editor:
            editor.create_model(Item)
        _, hit = items(), items()
        with transaction.atomic():
            Item.objects.create()
            assert len(hit) == 1
            transaction.set_rollback(True)
        assert (len(items()), items.stats().hits) == (0, 2)

"""Runs a Django shop and a FastAPI shop on PostgreSQL, each with Weft and without it.

Both get the same steps, in order. Run pytest with `-rP` to see the statements.
"""

from typing import NamedTuple

import pytest

from apps.postgres.database import new_primary
from apps.shops.client import JOBS, WORKERS, Shop

# Weft's own statement. It follows a miss in a transaction that began before the call, and the first
# other miss of each process and database URL.
PROBE = 1


def log_in(shop):
    cookies, form = {}, {"username": "ada", "password": "secret"}
    shop.request(0, "/login", form, cookies=cookies, expect="302")
    return cookies


def cached_view(shop):
    """A member loads a page, to which middleware adds the session's cookie. Then others get it."""
    member = log_in(shop)
    for worker in WORKERS:
        shop.request(worker, "/prices/tea", cookies=member, expect="Sencha: 70")
    for number in range(20):
        visitor, worker = {}, number % len(WORKERS)
        shop.request(worker, "/prices/tea", cookies=visitor, expect="Sencha: 70")
        shop.request(worker, "/me", cookies=visitor, expect="302")


def current_user(shop):
    """Requests that commit load the user. One change of it is rejected, and one is committed."""
    member = log_in(shop)
    for worker in WORKERS:
        shop.request(worker, "/orders", {"total": 10 + worker}, cookies=member, expect="201")
    for form, status, name in [
        ({"first_name": "Eve", "email": "invalid"}, "422", "Ada"),
        ({"first_name": "Augusta", "email": "ada@example.com"}, "200", "Augusta"),
    ]:
        shop.request(0, "/me", form, cookies=member, expect=status)
        for worker in WORKERS * 3:
            shop.request(worker, "/me", cookies=member, expect=name)


def cached_list(shop):
    """Each request subtracts its discount from the objects in the list."""
    for discount in (5, 0, 20, 0):
        for worker in WORKERS:
            shop.request(worker, f"/categories/tea?discount={discount}", expect=str(70 - discount))


def traced_function(shop):
    for worker in WORKERS * 5:
        shop.request(worker, "/products/1/label", expect="Sencha (en)")


def redirect_after_post(shop):
    """Another worker, which has cached the old price, serves the redirect."""
    for price in range(80, 89):
        writer, reader, third = ((price + it) % len(WORKERS) for it in WORKERS)
        reply = shop.request(writer, "/products/1/price", {"price": price}, expect="302")
        for worker in [reader, third, writer] * 2:
            shop.request(worker, reply.headers["location"], expect=str(price))


def batch_job(shop):
    shop.run_job("import_orders", expect=str(2 * sum(range(500))))


def read_only_job(shop):
    shop.run_job("report", expect="{'Augusta': 3, 'Bob': 97}")


def no_cache(shop):
    """The route calls a database function in a transaction."""
    for worker in WORKERS * 4:
        shop.request(worker, "/sales", expect="503")


class Expected(NamedTuple):
    """A step's cached function, and each shop's statements without Weft and with it."""

    function: str
    calls: int
    hits: int
    django: tuple[int, int]
    fastapi: tuple[int, int]


# Each process misses once for each key, and again after an invalidation. If all queries of a
# request are hits, it also saves BEGIN and COMMIT or ROLLBACK.
STEPS = {
    cached_view: Expected("prices", 23, 20, (92, 32 + 3 * PROBE), (100, 40 + 3 * PROBE)),
    current_user: Expected("user_by_id", 23, 17, (198, 181 + 6 * PROBE), (122, 105 + 6 * PROBE)),
    # This is the first use of FastAPI's asynchronous engine.
    cached_list: Expected("products_in", 12, 9, (36, 9 + 3 * PROBE), (54, 27 + 3 * PROBE)),
    traced_function: Expected("label", 15, 12, (45, 9 + 3 * PROBE), (45, 9)),
    redirect_after_post: Expected("products_in", 54, 27, (198, 117 + 27 * PROBE), (225, 144)),
    batch_job: Expected("exchange_rate", 500, 499, (1003, 1003), (514, 514)),
    read_only_job: Expected("user_by_id", 100, 98, (103, 5 + 2 * PROBE), (112, 14 + 2 * PROBE)),
}

each_cached_step = pytest.mark.parametrize("script", STEPS)
each_step = pytest.mark.parametrize("script", [*STEPS, no_cache])


@pytest.fixture(scope="module")
def postgres():
    # In another time zone, Django would set its own on each connection.
    with new_primary("--shared_preload_libraries=pg_stat_statements", "--timezone=UTC") as postgres:
        postgres.execute("CREATE EXTENSION pg_stat_statements")
        yield postgres


# A group runs in one process of pytest-xdist, so that each shop starts only once.
@pytest.fixture(
    scope="module",
    params=[pytest.param(it, marks=pytest.mark.xdist_group(f"{it}-shop")) for it in JOBS],
)
def framework(request):
    return request.param


@pytest.fixture(scope="module")
def without_weft(framework, postgres, tmp_path_factory):
    shop = Shop(framework, postgres, tmp_path_factory.mktemp("shop"), has_weft=False)
    return shop.record([*STEPS, no_cache])


@pytest.fixture(scope="module")
def with_weft(framework, postgres, tmp_path_factory):
    shop = Shop(framework, postgres, tmp_path_factory.mktemp("shop"), has_weft=True)
    return shop.record([*STEPS, no_cache])


@each_step
def test_replies_are_those_without_weft(without_weft, with_weft, script):
    expected = without_weft[script].replies
    assert [reply for reply in expected if reply.expected not in reply.text] == []
    assert with_weft[script].replies == expected


@each_cached_step
def test_hits_spare_runs_of_the_function(without_weft, with_weft, script):
    function, calls, hits, *_ = STEPS[script]
    assert without_weft[script].counts == {f"{function}.runs": calls}
    assert with_weft[script].counts[f"{function}.runs"] == calls - hits


@each_cached_step
def test_stats_count_every_call(with_weft, script):
    function, calls, hits, *_ = STEPS[script]
    expected = {f"{function}.runs": calls - hits}
    for source in (function, "cache"):
        expected |= {f"{source}.hits": hits, f"{source}.misses": calls - hits}
    assert with_weft[script].counts == expected


@each_cached_step
def test_statements_of_hits_are_saved(framework, without_weft, with_weft, script):
    before, after = without_weft[script].statements, with_weft[script].statements
    print(f"without Weft: {before}\nwith Weft: {after}")
    assert (before.total(), after.total()) == getattr(STEPS[script], framework)


def test_statements_without_a_cache_are_unchanged(without_weft, with_weft):
    # Each request sends BEGIN, its query, and COMMIT or ROLLBACK.
    assert list(without_weft[no_cache].statements.values()) == [12, 12, 12]
    assert with_weft[no_cache].statements == without_weft[no_cache].statements


def test_log_has_no_warning(with_weft):
    assert {warning for step in with_weft.values() for warning in step.warnings} == set()

"""Cached functions that call each other, and are invalidated in any order."""

import contextvars
from itertools import permutations
from types import SimpleNamespace

import pytest

import weft_mesh as weft
from support import worker

WARNING = "invalidate the inner one first"


@pytest.fixture
def app(cache, new_cache, monkeypatch):
    # Only `close` ends a series of invalidations, however slow the machine is.
    monkeypatch.setattr("weft_mesh._nesting.SERIES_GAP_S", 3_600)
    rows, pages = {1: "old"}, new_cache()

    @cache.cached(key="user:{number}", tags=["row:{number}"])
    def user(number):
        return rows[number]

    def render(number):
        return user(number)

    @pages.cached(key="page:{number}.html", tags=["row:{number}"])
    def page(number):
        return render(number)

    # The code does not name the function that this one calls.
    parts = [page]
    site = cache.cached(key="site:{number}")(lambda number: parts[0](number))
    return SimpleNamespace(rows=rows, users=cache, pages=pages, user=user, page=page, site=site)


@pytest.mark.parametrize("order", [*permutations(["user", "page", "site"])], ids="-".join)
def test_transaction_leaves_nothing_old_in_any_order(app, order, monkeypatch, caplog):
    publish = weft._table.Change.publish

    def publish_and_read(change, **options):
        peer = publish(change, **options)
        contextvars.Context().run(app.site, 1)
        # As in a process that only writes.
        app.site._producer.callees.clear()
        return peer

    monkeypatch.setattr(weft._table.Change, "publish", publish_and_read)
    with getattr(app, order[0]).changing(1):
        for name in order[1:]:
            getattr(app, name).invalidate(1)
        contextvars.Context().run(app.user, 1), contextvars.Context().run(app.page, 1)
        app.rows[1] = "new"
    assert app.site(1) == "new"
    weft.close()
    assert not caplog.text


@pytest.mark.parametrize("form", ["function", "key", "tag", "clear"])
def test_outer_function_first_is_reported_by_a_process_that_only_writes(app, form, caplog):
    for name, cache in (("page", app.pages), ("user", app.users)):
        method, arguments = {
            "function": (getattr(app, name).invalidate, [1]),
            "key": (cache.invalidate, [getattr(app, name).key(1)]),
            "tag": (cache.invalidate_tag, ["row:1"]),
            "clear": (cache.clear, []),
        }[form]
        method(*arguments)
    weft.close()
    assert "page was invalidated before app.<locals>.user" in caplog.text


def test_other_keys_do_not_conceal_a_wrong_order(app, caplog):
    app.user.invalidate(2), app.page.invalidate(2)
    app.page.invalidate(1), app.user.invalidate(1)
    app.user.invalidate(3), app.page.invalidate(3)
    weft.close()
    assert WARNING in caplog.text


def test_outer_loader_first_is_reported_at_a_later_miss(app, caplog, monkeypatch):
    app.pages.get_or_load("index", lambda: app.user(1))
    app.pages.invalidate("index"), app.user.invalidate(1)
    monkeypatch.setattr("weft_mesh._nesting.SERIES_GAP_S", 0)
    app.user(1)
    assert WARNING in caplog.text


def test_outer_method_first_is_reported_at_exit(tmp_path):
    source = """
        import weft_mesh as weft
        cache = weft.Cache("users")
        class Shop:
            @cache.cached(key="page")
            def page(self): return self.user()
            @cache.cached(key="user")
            def user(self): return 1
    """
    with worker(tmp_path, source) as job:
        job("setattr(weft._nesting, 'SERIES_GAP_S', 3_600)")
        job("Shop.page.invalidate(), Shop.user.invalidate()")
        job.exit()
    assert WARNING in job.log()


@pytest.mark.parametrize(
    "order", ["user page user", "page user page", "user page site user page site"]
)
def test_inner_function_first_is_not_reported(app, order, caplog):
    app.site(1)
    for name in order.split():
        getattr(app, name).invalidate(1)
        contextvars.Context().run(app.site, 1)
    weft.close()
    assert not caplog.text


@pytest.mark.parametrize(("keys", "rounds"), [(1, 1), (2, 2), (100, 4)])
def test_transaction_limits_its_rounds(cache, published, keys, rounds):
    with cache.changing(*range(keys)):
        published.clear()
    assert len(published) == rounds

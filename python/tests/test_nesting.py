"""Cached functions that call each other, and are invalidated in any order."""

import contextvars
from itertools import permutations
from types import SimpleNamespace

import pytest

import weft_mesh as weft


@pytest.fixture
def app(cache, new_cache):
    rows, pages = {1: "old"}, new_cache()

    @cache.cached(key="user:{number}", tags=["row:{number}"])
    def user(number):
        return rows[number]

    def render(number):
        return user(number)

    @pages.cached(key="page:{number}.html", tags=["row:{number}"])
    def page(number):
        return render(number)

    site = cache.cached(key="site:{number}")(lambda number: page(number))
    return SimpleNamespace(rows=rows, user=user, page=page, site=site)


@pytest.mark.parametrize("order", [*permutations(["user", "page", "site"])], ids="-".join)
def test_transaction_leaves_nothing_old_in_any_order(app, order, monkeypatch, caplog):
    publish = weft._table.Change.publish

    def publish_and_read(change, **options):
        peer = publish(change, **options)
        contextvars.Context().run(app.site, 1)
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


@pytest.mark.parametrize(("keys", "rounds"), [(1, 1), (2, 2), (100, 4)])
def test_transaction_limits_its_rounds(cache, published, keys, rounds):
    with cache.changing(*range(keys)):
        published.clear()
    assert len(published) == rounds

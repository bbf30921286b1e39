"""`NearCache.stats`: each key that is read has one outcome, and a reason if it is not copied."""

import asyncio
import random
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.core.cache import CacheKeyWarning, caches
from django.db import connection, connections, transaction

import weft_mesh as weft
from django_support import in_thread
from test_django_near import interleaved, near, only, outcome, random_call, redis_url

__all__ = ["near", "redis_url"]


def counts(near):
    stats = near.stats()
    names = ("hits", "misses", "bypasses", "fills")
    return {it: getattr(stats, it) for it in names if getattr(stats, it)} | dict(stats.not_stored)


@pytest.mark.parametrize("is_async", [False, True])
def test_each_key_that_is_read_has_one_outcome(near, is_async):
    rng, reads = random.Random(int(is_async)), 0
    for _ in range(300):
        method, args, kwargs = random_call(rng)
        function = async_to_sync(getattr(near, f"a{method}")) if is_async else getattr(near, method)
        outcome(function, args, kwargs)
        reads += (
            len(args[0]) if method == "get_many" else method in ("get", "has_key", "get_or_set")
        )
        stats = near.stats()
        assert stats.hits + stats.misses + stats.bypasses == reads, method
        assert stats.misses + stats.bypasses == stats.fills + sum(stats.not_stored.values()), method
    assert isinstance(stats, weft.Stats)
    assert min(stats.hits, stats.fills, stats.invalidated) > 10


@only("file")
def test_repeated_key_of_a_batch_counts_once(near):
    near.set("k", 1)
    near.get_many("kk"), near.get_many("kk"), asyncio.run(near.aget_many("kk"))
    assert counts(near) == {"hits": 2, "misses": 1, "fills": 1}


@only("file")
@pytest.mark.parametrize("is_async", [False, True])
def test_get_or_set_is_one_miss_that_leaves_a_copy(near, is_async):
    call = async_to_sync(near.aget_or_set) if is_async else near.get_or_set
    assert [call("k", lambda: 1), call("k", 2), call("gone", 3, 0)] == [1, 1, 3]
    with pytest.raises(ZeroDivisionError):
        call("failed", lambda: 1 / 0)
    assert counts(near) == {"hits": 1, "misses": 3, "fills": 1, "absent": 1, "error": 1}


@only("file")
def test_reasons_of_misses(near):
    near.set("short", 1, 2), caches["shared"].set("direct", 1), near.set("k", 1)
    near.get_many(["absent", "short", "direct"])
    near.has_key("k"), near.has_key("absent")
    with interleaved("get_many", "k", lambda: near.set("k", 2)):
        near.get("k")
    with interleaved("get_many", "k", lambda: 1 / 0), pytest.raises(ZeroDivisionError):
        near.get("k")
    with mock.patch.object(near._shared, "get_many", return_value={"k": (lambda: 1, 1e15)}):
        near.get("k")
    reasons = {"absent": 1, "deadline": 2, "has_key": 2, "invalidated": 1, "error": 1, "value": 1}
    assert counts(near) == {"misses": 8, **reasons}


@only("database")
def test_reasons_in_a_transaction(near):
    near.set_many({"k": 1, "copied": 1})
    near.get("copied")
    with transaction.atomic():
        near.get("absent")
        in_thread(lambda: caches["default"].set("k", 2))
        near.get("k")
    with transaction.atomic():
        near.set("other", 1)
        near.get("copied"), near.has_key("copied")
    reasons = {"absent": 1, "snapshot": 1, "transaction": 2}
    assert counts(near) == {"misses": 3, "bypasses": 2, "fills": 1, **reasons}


@only("database")
def test_reasons_of_bypasses(near, monkeypatch):
    near.set("k", 1)
    weft.configure(caching=False)
    near.get("k")
    weft.configure(caching=True)
    with mock.patch("weft_mesh._peer.start", return_value="no socket"):
        near.get("k")
    assert weft.ready()
    with pytest.warns(CacheKeyWarning):
        near.get("x" * 70_000)
    monkeypatch.setitem(connections.settings["other"], "NAME", connection.settings_dict["NAME"])
    monkeypatch.setattr("django.db.router.db_for_read", lambda _: "other")
    near.get("k")
    assert counts(near) == {"bypasses": 4, "off": 1, "joining": 1, "arguments": 1, "replica": 1}


@only("redis")
def test_writing_back_each_value_shows_in_the_counts_and_warns_once(near, caplog):
    near.set("rendition", 1)
    for _ in range(393):
        near.set("rendition", near.get("rendition"))
    assert counts(near) == {"misses": 393, "fills": 393}
    assert near.stats().invalidated == 393
    assert caplog.text.count("invalidated before they are read") == 1


@only("redis")
def test_cold_start_and_frequent_writes_with_hits_do_not_warn(near, caplog):
    near.set_many(dict.fromkeys(range(300), 1))
    near.get_many(range(300))
    for _ in range(300):
        near.set("k", 1), near.get("k"), near.get("k")
    assert caplog.text == ""

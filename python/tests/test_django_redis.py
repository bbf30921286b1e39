"""`NearCache` over django-redis, whose backend has more methods and arguments than Django's."""

import inspect
import random
import time
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone

import pytest
import redis
from django.conf import settings
from django.core.cache import caches
from django.test import override_settings
from django_redis import get_redis_connection
from django_redis.cache import RedisCache

import weft_mesh as weft
from django_support import BACKENDS, near_settings, redis_server
from support import reserve_ports, worker
from test_django_near import WORKER, configured, interleaved, is_copied, later, outcome, random_call

BACKEND = "django_redis.cache.RedisCache"
# Several are prefixes of a companion's key, or are spelled differently in it.
KEYS = ["a", "b", "a:1", "é"]
PATTERNS = ["*", "a*", "a:*", "*e*", "?", "é*", "nothing"]


def in_seconds(seconds):
    return datetime.now(timezone.utc) + timedelta(seconds=seconds)


# Each leaves the key "k" with a timeout of 100 s.
SHORTENINGS = {
    "expire": lambda cache: cache.expire("k", 100),
    "expire-by-name": lambda cache: cache.expire(timeout=timedelta(seconds=100), key="k"),
    "pexpire": lambda cache: cache.pexpire("k", 100_000),
    "expire_at": lambda cache: cache.expire_at("k", in_seconds(100)),
    "pexpire_at": lambda cache: cache.pexpire_at("k", int(time.time() + 100) * 1000),
    "set-xx": lambda cache: cache.set("k", 1, 100, xx=True),
    "set-nx": lambda cache: (cache.delete_pattern("k"), cache.set("k", 1, 100, nx=True)),
    "incr_version": lambda cache: (cache.set("k", 1, 100, 0), cache.incr_version("k", version=0)),
}


@pytest.fixture(scope="module")
def redis_url(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis")) as url:
        yield url


@pytest.fixture
def near(redis_url):
    assert weft.ready()
    with redis.Redis.from_url(redis_url) as server:
        server.flushall()
    shared, bare = ({"BACKEND": BACKEND, "LOCATION": f"{redis_url}/{it}"} for it in (0, 1))
    with override_settings(CACHES={"default": near_settings(), "shared": shared, "bare": bare}):
        yield caches["default"]


def random_command(rng):
    key, pattern, value = rng.choice(KEYS), rng.choice(PATTERNS), rng.randrange(5)
    one, other = rng.sample(["s", "t"], 2)
    method, args, kwargs = rng.choice(
        [
            *(8 * [("get", [key], {}), ("set", [key, value], {})]),
            ("set", [key, value], {"nx": True}),
            ("set", [key, value, 900], {"xx": True}),
            ("set", [key, value, 0], {"nx": True}),
            ("incr", [key], {"ignore_key_check": True}),
            ("incr_version", [key], {}),
            ("delete", [key], {"prefix": rng.choice(["p", "other"])}),
            ("delete_many", [rng.sample(KEYS, 2)], {}),
            ("delete_pattern", [pattern], rng.choice([{}, {"itersize": 99}, {"prefix": "other"}])),
            *((it, [pattern], {}) for it in ("keys", "iter_keys")),
            *((it, [key], {}) for it in ("ttl", "pttl", "persist")),
            ("expire", [key, rng.choice([0, 900])], {}),
            ("pexpire", [key, 900_000], {}),
            ("expire_at", [key, in_seconds(rng.choice([-5, 900]))], {}),
            ("pexpire_at", [key, in_seconds(900)], {}),
            *((it, [one, value], {}) for it in ("sadd", "sadd", "srem", "sismember")),
            *((it, [one], {}) for it in ("smembers", "scard", "sscan_iter")),
            *((it, [one, other], {}) for it in ("sdiff", "sunion")),
            *((it, [key, one, other], {}) for it in ("sunionstore", "sinterstore")),
            ("hset", ["h", key, value], {}),
            *((it, ["h", key], {}) for it in ("hdel", "hexists")),
            ("zadd", ["z", {key: value}], {}),
            ("zrange", ["z", 0, -1], {}),
        ]
    )
    return method, args, kwargs | rng.choice([{}, {}, {}, {"version": 2}])


def result_of(cache, method, args, kwargs):
    """Leaves out the order of a scan, and the time that has passed."""

    def call():
        result = getattr(cache, method)(*args, **kwargs)
        if method.endswith("ttl") and result:
            return round(result / (300_000 if method == "pttl" else 300))
        if method.endswith("keys") or isinstance(result, Iterator):
            return isinstance(result, Iterator), sorted(result)
        return result

    # To `get_many`, which a near cache uses, a set is absent. To `get`, it is an error.
    found = outcome(call, [], {})
    return (type(None), None) if method == "get" and found is redis.ResponseError else found


@pytest.mark.parametrize("alias", ["default", "shared"])
@pytest.mark.parametrize("options", [{}, {"KEY_PREFIX": "p", "VERSION": 3}], ids=len)
def test_commands_match_the_bare_backend(near, alias, options):
    rng = random.Random(len(alias) + len(options))
    with configured(**{alias: options}, bare=options):
        near, bare = caches["default"], caches["bare"]
        for step in range(900):
            call = random_command(rng)
            assert result_of(near, *call) == result_of(bare, *call), (step, call)
        assert near.stats().hits > 10


def test_commands_of_django_match_the_bare_backend(near):
    rng = random.Random(0)
    for step in range(400):
        call = random_call(rng)
        # Only django-redis takes a stored None for an absent key, and refuses to move it.
        if call[0].endswith("_version") and near.get(*call[1], **call[2]) is None:
            continue
        actual, expected = result_of(near, *call), result_of(caches["bare"], *call)
        # Django's contract is a list of the failed keys, where django-redis returns None.
        assert actual == ((list, []) if call[0] == "set_many" else expected), (step, call)


def test_commands_include_every_method_of_the_backend(near):
    names = [it for it, _ in inspect.getmembers(RedisCache, callable) if not it.startswith("_")]
    assert [it for it in names if not callable(getattr(near, it, None))] == []
    assert not hasattr(near, "no_such_command")
    assert not hasattr(near, "_server")


def test_commands_with_several_keys_follow_the_alias(near):
    with configured(default={"KEY_PREFIX": "p[1]"}):
        near = caches["default"]
        near.sadd("s", 1, 2, 3), near.sadd("t", 9)
        assert near.smove("s", "t", 1)
        assert near.sdiffstore("d", "t", "s", version_dest=2) == 2
        assert near.smembers("d", 2) == {1, 9}
        assert sorted(near.keys("*")) == ["s", "t"]
        assert near.delete_pattern("*") == 2


def test_commands_are_absent_over_other_stores(near, redis_url):
    with configured(shared={"BACKEND": BACKENDS["redis"]}):
        near = caches["default"]
        for name in ("delete_pattern", "client", "ttl"):
            with pytest.raises(AttributeError, match=f"'NearCache' .* '{name}'"):
                getattr(near, name)
        for call in (lambda: near.set("k", 1, nx=True), lambda: near.get("k", client=1)):
            with pytest.raises(TypeError, match="unexpected keyword"):
                call()
        with pytest.raises(NotImplementedError):
            get_redis_connection("default")


def test_connection_and_lock_are_those_of_the_store(near):
    near.set("k", 7)
    assert get_redis_connection("default").get(":1:k") == b"7"
    with near.lock("job", timeout=60):
        assert not caches["shared"].lock("job").acquire(blocking=False)
    assert not near.lock("job").locked()


def test_reads_collections_and_refusals_invalidate_nothing(near, published):
    near.set("k", 1)
    published.clear()
    near.ttl("k"), near.keys("*"), near.lock("l"), near.sadd("s", 1), near.hset("h", "f", 1)
    assert not near.set("k", 2, nx=True)
    assert published == []
    assert is_copied(near, "k")


def test_writes_invalidate_in_another_process(near, tmp_path):
    (tmp_path / "site_settings.py").write_text(f"CACHES = {settings.CACHES!r}\n")
    with worker(tmp_path, WORKER, DJANGO_SETTINGS_MODULE="site_settings") as other:
        for write, expected in [
            (lambda: near.delete_pattern("k*"), None),
            (lambda: near.expire("k", 0), None),
            (lambda: near.pexpire("k", 0), None),
            (lambda: near.expire_at("k", in_seconds(-5)), None),
            (lambda: near.pexpire_at("k", in_seconds(-5)), None),
            (lambda: near.sunionstore("k", "empty"), None),
            (lambda: near.delete("k", prefix=""), None),
            (lambda: near.incr_version("k"), None),
            (lambda: near.set("k", 2, xx=True), 2),
            (lambda: near.incr("k", ignore_key_check=True), 2),
            (lambda: near.decr("k", client=get_redis_connection()), 0),
            (lambda: near.set_many({"k": 2}, client=get_redis_connection()), 2),
            (lambda: near.delete_many(iter("k"), client=get_redis_connection()), None),
        ]:
            near.set("k", 1)
            weft.flush()
            assert other("[cache.get('k'), cache._table.store.contains(':1:k')]") == [1, True]
            write()
            weft.flush()
            assert other("cache.get('k')") == expected


@pytest.mark.parametrize("shorten", SHORTENINGS.values(), ids=SHORTENINGS)
def test_deadline_follows_a_shorter_timeout(near, shorten):
    near.set("k", 1, None)
    assert is_copied(near, "k")
    shorten(near)
    with later(98):
        assert not is_copied(near, "k")
    assert is_copied(near, "k")


def test_deadline_follows_a_longer_timeout(near):
    for lengthen in [
        lambda: near.persist("k"),
        lambda: near.expire("k", 900),
        lambda: (near.touch("k", None), near.touch("k", None)),
    ]:
        near.set("k", 1, 100)
        lengthen()
        with later(200):
            assert is_copied(near, "k")


@pytest.mark.parametrize("before", [False, True])
@pytest.mark.parametrize("method", ["persist", "pttl"])
def test_deadline_of_a_concurrent_write_does_not_extend_a_copy(near, method, before):
    near.set("k", 1, 900)
    key = "k" if method == "persist" else ":1:k"
    with interleaved(method, key, lambda: near.set("k", 2, 100), before=before):
        near.persist("k")
    with later(100):
        assert not is_copied(near, "k") or near.ttl("k") is None


def test_pipeline_leaves_no_copy_of_the_value_that_it_will_replace(near):
    near.set("k", "old")
    pipeline = get_redis_connection().pipeline()
    near.set("k", "new", client=pipeline)
    assert near.get("k") == "old"
    pipeline.execute()
    assert near.get("k") == "new"


# The sharded client warns of its own calls.
@pytest.mark.filterwarnings("ignore:.* on sharded client should not specify client")
@pytest.mark.parametrize("client", ["DefaultClient", "ShardClient"])
def test_delete_pattern_removes_exactly_the_companions_of_its_keys(near, redis_url, client):
    urls = [f"{redis_url}/{it}" for it in range(2 if client == "ShardClient" else 1)]
    options = {"CLIENT_CLASS": f"django_redis.client.{client}"}
    # The backend cannot reverse a key whose prefix has a colon.
    with configured(shared={"LOCATION": urls, "OPTIONS": options, "KEY_PREFIX": "a:b"}):
        near = caches["default"]
        near.set_many(dict.fromkeys(["user:1", "user:1:a", "user:1:é"], 1), None)
        assert near.delete_pattern("user:1:*") == 2
        assert is_copied(near, "user:1")
        assert len(caches["shared"].keys("*")) == 2


def test_delete_pattern_removes_the_copy_of_an_evicted_value(near):
    near.set("k", 1)
    assert is_copied(near, "k")
    caches["shared"].clear()
    assert near.delete_pattern("k*") == 0
    assert near.get("k") is None


@pytest.mark.parametrize("is_ignored", [False, True])
def test_outage_has_the_effect_that_it_has_on_the_bare_backend(near, is_ignored):
    down = {
        "LOCATION": f"redis://127.0.0.1:{reserve_ports()}",
        "OPTIONS": {"IGNORE_EXCEPTIONS": is_ignored},
    }
    with configured(shared=down, bare=down):
        for call in [
            ("delete_pattern", ["*"], {}),
            ("keys", ["*"], {}),
            ("set", ["k", 1], {"xx": True}),
            ("set", ["k", 1], {"nx": True}),
            ("expire", ["k", 1], {}),
        ]:
            near, bare = (getattr(caches[it], call[0]) for it in ("default", "bare"))
            assert outcome(near, *call[1:]) == outcome(bare, *call[1:]), call

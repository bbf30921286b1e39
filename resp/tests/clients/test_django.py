"""Django's built-in Redis cache backend, and django-redis."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.conf import settings
from django.utils.module_loading import import_string

from agents import TIMEOUT_S, eventually

BUILT_IN = "django.core.cache.backends.redis.RedisCache"
DJANGO_REDIS = "django_redis.cache.RedisCache"

settings.configure()


def open_caches(backend, agents):
    return [import_string(backend)(agent.url, {}) for agent in agents]


@pytest.fixture(params=[BUILT_IN, DJANGO_REDIS], ids=["built-in", "django-redis"])
def caches(request, agents):
    return open_caches(request.param, agents)


def test_values_are_shared(caches):
    writer, reader = caches
    writer.set("user", {"name": "Ann", "roles": ["admin"]})
    eventually(lambda: reader.get("user"), {"name": "Ann", "roles": ["admin"]})
    assert not reader.add("user", "other")
    assert writer.delete("user")
    eventually(lambda: reader.has_key("user"), False)


def test_bulk_operations(caches):
    writer, reader = caches
    values = {f"key{n}": n for n in range(20)}
    writer.set_many(values, timeout=600)
    eventually(lambda: reader.get_many(values), values)
    writer.delete_many(list(values)[1:])
    eventually(lambda: reader.get_many(values), {"key0": 0})
    writer.clear()
    eventually(lambda: reader.get_many(values), {})


def test_touch_sets_the_timeout(caches):
    writer, reader = caches
    writer.set("key", "value", timeout=None)
    eventually(lambda: reader.get("key"), "value")
    assert writer.touch("key", 0)
    eventually(lambda: reader.get("key"), None)
    assert not writer.touch("key", 600)


def test_incr_is_exact_across_agents(caches):
    writer, reader = caches
    with pytest.raises(ValueError, match="not found"):
        writer.incr("count")
    writer.set("count", 0)
    eventually(lambda: reader.get("count"), 0)
    with ThreadPoolExecutor(4) as pool:
        counts = pool.map(lambda cache: cache.incr("count"), caches * 25)
    assert sorted(counts) == list(range(1, 51))


def test_django_redis_lock_protects_read_modify_write(agents):
    caches = open_caches(DJANGO_REDIS, agents)

    def increment(cache):
        with cache.lock("lock", timeout=600, sleep=0.005, blocking_timeout=TIMEOUT_S):
            cache.set("count", cache.get("count", 0) + 1)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, caches * 10))
    eventually(lambda: [cache.get("count") for cache in caches], [20, 20])


def test_django_redis_patterns_and_ttl(agents):
    writer, reader = open_caches(DJANGO_REDIS, agents)
    writer.set_many({"page:1": "a", "page:2": "b", "user:1": "c"}, timeout=600)
    eventually(lambda: sorted(reader.iter_keys("page:*")), ["page:1", "page:2"])
    assert writer.persist("user:1")
    eventually(lambda: reader.ttl("user:1"), None)
    assert writer.delete_pattern("page:*") == 2
    eventually(lambda: reader.keys("*"), ["user:1"])

"""redis-py in RESP2 and RESP3. scripts/test-clients.sh runs this file with two releases."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import redis.asyncio
from redis.cache import CacheConfig

from agents import TIMEOUT_S, eventually


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def protocol(request):
    return request.param


@pytest.fixture
def writer(agents, protocol):
    with agents[0].client(protocol=protocol, decode_responses=True) as client:
        yield client


@pytest.fixture
def reader(agents, protocol):
    with agents[1].client(protocol=protocol, decode_responses=True) as client:
        yield client


def next_message(subscriber):
    message = subscriber.get_message(timeout=TIMEOUT_S)
    return message["type"], message["channel"], message["data"]


def test_strings_and_counters(writer, reader):
    assert writer.set("name", "Zoë")
    assert reader.set("name", "other", nx=True) is None
    # A refused write still waits for the value that caused the refusal.
    assert reader.get("name") == "Zoë"
    assert writer.incrby("count", 41) == 41
    assert reader.incr("count") == 42
    assert writer.incrbyfloat("count", 0.5) == 42.5
    eventually(lambda: reader.mget("name", "count", "absent"), ["Zoë", "42.5", None])
    assert writer.delete("name", "absent") == 1
    eventually(lambda: reader.exists("name"), 0)


def test_large_binary_value(agents, protocol):
    value = bytes(range(256)) * 2_000
    with agents[0].client(protocol=protocol) as writer:
        writer.set(b"\x00\r\n\xff", value)
    with agents[1].client(protocol=protocol) as reader:
        eventually(lambda: reader.get(b"\x00\r\n\xff") == value)


def test_collections(writer, reader):
    writer.hset("hash", mapping={"a": 1, "b": 2})
    writer.sadd("set", "x", "y")
    writer.rpush("list", "b", "c")
    writer.lpush("list", "a")
    writer.zadd("zset", {"low": 1.5, "high": 20})
    eventually(lambda: reader.hgetall("hash"), {"a": "1", "b": "2"})
    eventually(lambda: set(reader.smembers("set")), {"x", "y"})
    eventually(lambda: reader.lrange("list", 0, -1), ["a", "b", "c"])
    eventually(
        lambda: dict(reader.zrange("zset", 0, -1, withscores=True)), {"low": 1.5, "high": 20}
    )
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        reader.get("hash")


def test_expiry(writer, reader):
    year_2100 = 4_102_444_800
    writer.set("key", "value", exat=year_2100)
    eventually(lambda: reader.expiretime("key"), year_2100)
    assert writer.persist("key")
    eventually(lambda: reader.ttl("key"), -1)
    assert writer.pexpire("key", 20)
    eventually(lambda: reader.get("key"), None)


def test_databases_are_separate(agents, protocol, reader):
    with agents[0].client(protocol=protocol, db=15) as writer:
        writer.set("key", "value")
    with agents[1].client(protocol=protocol, db=15) as last:
        eventually(lambda: last.get("key"), b"value")
    assert reader.get("key") is None


def test_pipeline_keeps_order_and_reports_errors(writer, reader):
    pipeline = writer.pipeline(transaction=False)
    for _ in range(50):
        pipeline.incr("count").get("count")
    *replies, error = pipeline.lpush("count", "x").execute(raise_on_error=False)
    assert replies == [reply for n in range(1, 51) for reply in (n, str(n))]
    assert isinstance(error, redis.ResponseError)
    eventually(lambda: reader.get("count"), "50")


def test_watch_aborts_after_write_through_other_agent(writer, reader):
    with writer.pipeline() as transaction:
        transaction.watch("key")
        reader.set("key", "theirs")
        transaction.multi()
        transaction.set("key", "ours")
        with pytest.raises(redis.WatchError):
            transaction.execute()
    eventually(lambda: writer.get("key"), "theirs")


def test_concurrent_transactions_lose_no_update(writer, reader):
    def increment(transaction):
        count = int(transaction.get("count") or 0)
        transaction.multi()
        transaction.set("count", count + 1)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda client: client.transaction(increment, "count"), [writer, reader] * 15))
    eventually(lambda: (writer.get("count"), reader.get("count")), ("30", "30"))


def test_script_is_loaded_on_demand(writer, reader):
    writer.script_flush()
    script = writer.register_script(
        "local order = cjson.decode(ARGV[1])"
        " return {redis.call('INCRBY', KEYS[1], order.count), order.item}"
    )
    assert script(["total"], ['{"item": "tea", "count": 2}']) == [2, "tea"]
    assert script(["total"], ['{"item": "jam", "count": 3}'], client=reader) == [5, "jam"]
    with pytest.raises(redis.exceptions.NoScriptError):
        reader.evalsha("0" * 40, 0)


def test_lock_excludes_other_agent(writer, reader):
    with writer.lock("lock", timeout=600) as lock:
        assert not reader.lock("lock").acquire(blocking=False)
        assert lock.extend(600)
        assert lock.reacquire()
    assert reader.lock("lock").acquire(blocking=False)


def test_publish_reaches_channel_and_pattern_subscribers(writer, reader):
    with reader.pubsub() as subscriber:
        subscriber.subscribe("news")
        subscriber.psubscribe("sport.*")
        assert next_message(subscriber) == ("subscribe", "news", 1)
        assert next_message(subscriber) == ("psubscribe", "sport.*", 2)
        writer.publish("news", "first")
        assert next_message(subscriber) == ("message", "news", "first")
        writer.publish("sport.chess", "second")
        assert next_message(subscriber) == ("pmessage", "sport.chess", "second")


def test_keyspace_events_include_expiry(writer, reader):
    channel = "__keyspace@0__:session"
    with reader.pubsub() as subscriber:
        subscriber.subscribe(channel)
        assert next_message(subscriber) == ("subscribe", channel, 1)
        writer.set("session", "ann")
        assert next_message(subscriber) == ("message", channel, "set")
        writer.pexpire("session", 20)
        events = {next_message(subscriber)[2], next_message(subscriber)[2]}
        assert events == {"expire", "expired"}


def test_blocking_pop_wakes_on_push_through_other_agent(writer, reader):
    assert reader.blpop(["jobs"], timeout=0.01) is None
    with ThreadPoolExecutor(1) as pool:
        popped = pool.submit(reader.blpop, ["other", "jobs"], TIMEOUT_S)
        eventually(lambda: reader.info("clients")["blocked_clients"], 1)
        writer.rpush("jobs", "first", "second")
        assert list(popped.result()) == ["jobs", "first"]
    eventually(lambda: writer.lrange("jobs", 0, -1), ["second"])


def test_scan_cursor_is_valid_on_either_agent(writer, reader):
    users = {f"user:{n}": n for n in range(200)}
    writer.mset(users | {"other": 0})
    writer.hset("hash", mapping=users)
    assert writer.delete("other") == 1
    eventually(lambda: (reader.exists("other"), reader.dbsize()), (0, 201))
    eventually(lambda: len(dict(reader.hscan_iter("hash", count=7))), 200)

    cursor, found = reader.scan(0, match="user:*", count=20)
    while cursor:
        writer, reader = reader, writer
        cursor, keys = reader.scan(cursor, match="user:*", count=20)
        found += keys
    assert set(found) == set(users)


def test_wait_confirms_the_other_agent(agents, protocol, reader):
    with agents[0].client(protocol=protocol, single_connection_client=True) as writer:
        writer.set("key", "value")
        assert writer.wait(1, TIMEOUT_S * 1_000) == 1
    assert reader.get("key") == "value"


def test_asyncio_client_on_unix_socket(agents, protocol, reader):
    async def count():
        url = f"unix://{agents[0].socket}"
        async with redis.asyncio.from_url(url, protocol=protocol) as client:
            return await asyncio.gather(*(client.incr("count") for _ in range(10)))

    assert sorted(asyncio.run(count())) == list(range(1, 11))
    eventually(lambda: reader.get("count"), "10")


@pytest.mark.parametrize(
    ("change", "expected"),
    [("SET key new", b"new"), ("DEL key", None), ("PEXPIRE key 20", None), ("FLUSHDB", None)],
)
def test_client_side_cache_is_invalidated(agents, change, expected):
    writer, reader = agents

    def is_served_from_cache():
        before = reader.lookups()
        return cached.get("key") == b"old" and reader.lookups() == before

    with reader.client(protocol=3, cache_config=CacheConfig()) as cached:
        writer.control.set("key", "old")
        eventually(is_served_from_cache)
        writer.control.execute_command(*change.split())
        eventually(lambda: cached.get("key"), expected)

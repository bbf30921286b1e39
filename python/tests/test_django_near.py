"""`NearCache`, over each of Django's shared stores."""

import asyncio
import contextlib
import random
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import redis
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.cache import CacheKeyWarning, caches
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, connections, transaction
from django.test import override_settings

import weft_mesh as weft
from django_support import (
    BACKENDS,
    NEAR,
    RollbackError,
    databases,
    in_thread,
    near_settings,
    redis_server,
    stores,
)
from support import RemoteError, eventually, worker

WORKER = """
import django, weft_mesh as weft
from django.core.cache import cache
django.setup()
cache.get("joins the mesh")
assert weft.ready()
"""


def only(*kinds):
    return pytest.mark.parametrize("near", kinds, indirect=True)


@pytest.fixture(scope="module")
def redis_url(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis")) as url:
        yield url


@pytest.fixture(params=list(BACKENDS))
def near(request, tmp_path, redis_url):
    assert weft.ready()
    with databases(tmp_path), stores(request.param, tmp_path, redis_url):
        yield caches["default"]


@pytest.fixture
def start_worker(near, tmp_path):
    """Starts processes whose settings module, in `tmp_path/site`, has this process's settings."""
    (site := tmp_path / "site").mkdir()
    (site / "site_settings.py").write_text(
        f"CACHES = {settings.CACHES!r}\nDATABASES = {connections.settings!r}\n"
    )
    django = {"DJANGO_SETTINGS_MODULE": "site_settings", "PYTHONPATH": site}
    with contextlib.ExitStack() as stack:
        yield lambda directory=tmp_path, **variables: stack.enter_context(
            worker(directory, WORKER, **django, **variables)
        )


def configured(**aliases):
    """Changes the settings of some aliases."""
    changed = {name: settings.CACHES.get(name, {}) | it for name, it in aliases.items()}
    return override_settings(CACHES=settings.CACHES | changed)


def spy(target, method):
    return mock.patch.object(target, method, wraps=getattr(target, method))


def is_copied(near, key):
    """Reads a key twice, and returns whether the second read was a hit."""
    near.get(key)
    with spy(caches["shared"], "get_many") as reads:
        near.get(key)
    return not reads.called


def later(seconds):
    """Advances the near cache's wall clock, but not the store's."""
    return mock.patch("weft_mesh.django._shared.time", side_effect=lambda: time.time() + seconds)


@contextlib.contextmanager
def interleaved(method, key, action, *, before=False):
    """Runs `action` once, just after or before the store's `method` is called for `key`."""
    original, pending = getattr(caches["shared"], method), [action]

    def call(first, *args, **kwargs):
        is_due = pending and (first == key or (isinstance(first, list) and key in first))
        if is_due and before:
            pending.pop()()
        result = original(first, *args, **kwargs)
        if is_due and pending:
            pending.pop()()
        return result

    with mock.patch.object(caches["shared"], method, call):
        yield
    assert not pending


def random_call(rng):
    key, keys = rng.choice(["a", "b", 3]), rng.sample(["a", "b", 3, "d"], rng.randrange(4))
    value = rng.choice([None, 0, 7, True, 1.5, "text", b"bytes", [1, [2]], {"x", "y"}])
    timeout = rng.choice([{}, {}, {}, {"timeout": None}, {"timeout": 900}])
    version = rng.choice([{}, {}, {"version": 2}])
    reads = [("get", [key], {}), ("get", [key, "default"], {}), ("get_many", [keys], {})]
    method, args, kwargs = rng.choice(
        [
            *(3 * reads),
            ("has_key", [key], {}),
            ("set", [key, value], timeout),
            ("set", [key, rng.randrange(100)], timeout),
            ("add", [key, value], timeout),
            ("get_or_set", [key, value], timeout),
            ("set_many", [dict.fromkeys(keys, value)], timeout),
            ("touch", [key], timeout),
            ("incr", [key, 2], {}),
            ("decr", [key], {}),
            ("delete", [key], {}),
            ("delete_many", [keys], {}),
            ("incr_version", [key], {}),
            ("decr_version", [key], {}),
        ]
    )
    return ("clear", [], {}) if rng.random() < 0.01 else (method, args, kwargs | version)


def outcome(function, args, kwargs):
    """Returns the result with its type, since `True == 1`, or the type of the exception."""
    try:
        result = function(*args, **kwargs)
    except Exception as error:  # noqa: BLE001
        return type(error)
    return type(result), result


@pytest.mark.parametrize("is_async", [False, True])
def test_contract_matches_the_bare_store(near, is_async):
    rng, bare = random.Random(int(is_async)), caches["bare"]

    for step in range(400):
        method, args, kwargs = random_call(rng)
        function = async_to_sync(getattr(near, f"a{method}")) if is_async else getattr(near, method)
        expected = outcome(getattr(bare, method), args, kwargs)
        if expected is redis.ResponseError and args in ([[]], [{}]):
            # Django 4.1 sends Redis an invalid command for an empty batch.
            expected = (list, []) if method == "set_many" else (type(None), None)
        assert outcome(function, args, kwargs) == expected, (step, method, args, kwargs)
    assert near._table.stats().hits > 20


@pytest.mark.parametrize("timeout", [0, -1])
def test_contract_expires_at_once_without_a_positive_timeout(near, timeout):
    for write in [
        lambda: near.set("k", 2, timeout),
        lambda: near.set_many({"k": 2}, timeout),
        lambda: near.touch("k", timeout),
        lambda: (near.delete("k"), near.add("k", 2, timeout)),
    ]:
        near.set("k", 1)
        assert is_copied(near, "k")
        write()
        assert near.get("k") is None


def test_contract_returns_copies(near):
    near.set("k", [[1]])
    for _ in range(3):
        near.get("k")[0].append(2)
        near.get_many(["k"])["k"][0].append(3)
    assert near.get("k") == [[1]]


@pytest.mark.parametrize("key", ["a b", "a\n", "x" * 251, "x" * 70_000], ids=len)
def test_contract_warns_of_unportable_keys_also_on_hits(near, key):
    with pytest.warns(CacheKeyWarning):
        near.set(key, 1)
    for _ in range(2):
        with pytest.warns(CacheKeyWarning):
            assert near.get(key) == 1


@pytest.mark.filterwarnings("error")
def test_contract_accepts_the_longest_portable_key(near):
    near.set("x" * 247, 1)
    assert is_copied(near, "x" * 247)


@only("file")
def test_contract_closes_the_store(near):
    with spy(caches["shared"], "close") as close:
        near.close()
        asyncio.run(near.aclose())
    assert close.call_count == 2


@only("file")
def test_keys_and_defaults_are_those_of_the_store(near):
    with configured(shared={"KEY_PREFIX": "app", "VERSION": 5, "TIMEOUT": 0}):
        caches["default"].set_many({"k": 1}, 100)
        caches["default"].set("expired", 1)
        assert caches["shared"].get_many(["k", "expired"]) == {"k": 1}
    with configured(default={"VERSION": 6, "TIMEOUT": None}, shared={"TIMEOUT": 0}):
        caches["default"].set("k", 2)
        assert caches["shared"].get("k", version=6) == 2


@only("file")
def test_keys_with_a_prefix_are_separate(near):
    with configured(prefixed=settings.CACHES["default"] | {"KEY_PREFIX": "p"}):
        caches["default"].set("k", 1)
        caches["prefixed"].set_many({"k": 2})
        for _ in range(2):
            assert caches["default"].get("k") == 1
            assert caches["prefixed"].get_many(["k"]) == {"k": 2}


@only("file")
@pytest.mark.parametrize("alias", ["default", "shared"])
def test_keys_follow_a_function_that_depends_on_the_tenant(near, alias):
    tenant = None
    with configured(**{alias: {"KEY_FUNCTION": lambda key, *_: f"{tenant}:{key}"}}):
        for tenant in "ab":
            assert caches["default"].get("k") is None
            caches["default"].set("k", tenant)
            assert is_copied(caches["default"], "k")


def test_copy_is_made_after_each_kind_of_write(near):
    for write in [
        lambda: near.add("k", 1),
        lambda: near.add("k", 2),
        lambda: near.incr("k"),
        lambda: near.touch("k", 100),
        lambda: near.set("k", None, None),
        lambda: near.touch("k", None),
        lambda: (near.delete("k"), near.get_or_set("k", lambda: 1)),
    ]:
        write()
        assert is_copied(near, "k")


@only("file")
def test_copy_is_shared_by_threads(near):
    near.set("k", 1)
    in_thread(lambda: caches["default"].get("k"))
    caches["shared"].clear()
    assert near.get("k") == 1


@only("file")
def test_copy_serves_async_reads_without_a_thread(near):
    near.set("k", 1)
    near.get("k")
    for call, expected in [
        (near.aget("k"), 1),
        (near.aget_many(["k"]), {"k": 1}),
        (near.ahas_key("k"), True),
        (near.aget_or_set("k", 2), 1),
    ]:
        with pytest.raises(StopIteration) as stop:
            call.send(None)
        assert stop.value.value == expected


def test_copy_is_not_made_of_a_missing_or_directly_written_value(near):
    assert not is_copied(near, "k")
    caches["shared"].set("k", 1)
    assert not near.add("k", 2)
    assert near.get("k") == 1
    assert not is_copied(near, "k")


def test_copy_is_not_made_of_an_overtaken_read(near):
    near.set("k", "old")
    with interleaved("get_many", "k", lambda: near.set("k", "new")):
        assert near.get("k") == "old"
    assert near.get("k") == "new"


@only("file")
def test_copy_is_not_made_without_a_mesh(near, monkeypatch):
    near.set("k", 1)
    monkeypatch.setattr("weft_mesh._peer.start", lambda: "no socket")
    assert near.get("k") == 1
    assert not is_copied(near, "k")
    with pytest.raises(weft.MeshError, match="no socket"):
        near.set("k", 2)


@only("file")
def test_copy_expires_after_the_local_ttl(near):
    with configured(default=near_settings(TTL=0.05)):
        caches["default"].set("k", 1, None)
        caches["default"].get("k")
        caches["shared"].clear()
        eventually(lambda: caches["default"].get("k"), None, timeout_s=30)


def test_write_invalidates_when_the_store_raises(near):
    near.set("k", 1)
    assert is_copied(near, "k")
    with interleaved("delete", "k", lambda: 1 / 0), pytest.raises(ZeroDivisionError):
        near.delete("k")
    assert near.get("k") is None


@pytest.mark.parametrize("repeat_after", [None, 60])
def test_write_keeps_the_copies_while_the_store_refuses_connections(
    tmp_path, doubted, repeat_after
):
    keys = [f"k{number}" for number in range(100)]
    assert weft.ready()
    with contextlib.ExitStack() as server:
        url = server.enter_context(redis_server(tmp_path))
        shared = {"BACKEND": BACKENDS["redis"], "LOCATION": url}
        near = near_settings(REPEAT_AFTER=repeat_after, TTL=None)
        with override_settings(CACHES={"default": near, "shared": shared}):
            caches["default"]._shared.set_many(dict.fromkeys(keys, "old"), None, 1)
            eventually(lambda: all(is_copied(caches["default"], key) for key in keys))
            server.close()
            for key in keys:
                with pytest.raises(redis.ConnectionError):
                    caches.create_connection("default").set(key, "new")
            # The first write may have been sent before the connection broke.
            assert doubted == [":1:k0"]
            assert caches["default"].get_many(keys[1:]) == dict.fromkeys(keys[1:], "old")


def test_write_probes_the_store_only_after_a_failure(near):
    with interleaved("delete", "k", lambda: 1 / 0), pytest.raises(ZeroDivisionError):
        near.delete("k")
    with spy(caches["shared"], "delete_many") as deletes:
        near.set("a", 1), near.set("b", 2)
    assert (deletes.call_count, near.get_many("ab")) == (1, {"a": 1, "b": 2})


@only("redis")
def test_batch_takes_one_round_trip_and_one_invalidation(near, published):
    data = dict.fromkeys("abc", 1)
    for call, invalidations in [
        (lambda: near.set_many(data), 1),
        (lambda: near.get_many(iter(data)), 0),
        (lambda: near.delete_many(iter(data)), 1),
    ]:
        published.clear()
        with spy(caches["shared"]._cache, "get_client") as trips:
            call()
        assert (trips.call_count, len(published)) == (1, invalidations)


@only("database")
def test_deadline_of_the_store_ends_a_copy(near):
    near.set("k", 1, 4)

    def has_expired():
        is_stored = caches["shared"].get("k") is not None
        assert near.get("k") is None or is_stored
        return not is_stored

    eventually(has_expired)


@pytest.mark.parametrize("method", ["set", "set_many", "add", "touch"])
def test_deadline_is_recorded_with_a_margin_for_clock_skew(near, method):
    near.set("k", 1, None)
    if method == "add":
        near.delete("k")
    args = {"set_many": [{"k": 1}], "touch": ["k"]}.get(method, ["k", 1])
    getattr(near, method)(*args, timeout=100)
    with later(98):
        assert not is_copied(near, "k")
    assert is_copied(near, "k")


@only("database", "file")
def test_deadline_follows_an_increment_that_resets_the_timeout(near):
    near.set("k", 1, None)
    near.incr("k")
    with later(300):
        assert not is_copied(near, "k")


@pytest.mark.parametrize("before", [False, True])
@pytest.mark.parametrize("timeouts", [(100, 900), (900, 100), (900, 2), (100, 100)], ids=str)
@pytest.mark.parametrize(
    ("near", "method"),
    [("database", "set"), ("file", "set"), ("redis", "add"), ("redis", "touch")],
    indirect=["near"],
)
def test_deadline_of_a_concurrent_write_does_not_extend_a_copy(near, method, timeouts, before):
    mine, theirs = timeouts
    if method == "touch":
        near.set("k", 0)
    with interleaved(method, "k", lambda: near.set("k", 2, theirs), before=before):
        getattr(near, method)(*(["k"] if method == "touch" else ["k", 1]), mine)
    with later(mine if before and method != "add" else theirs):
        assert not is_copied(near, "k")
    assert is_copied(near, "k") or mine != theirs


@only("database", "file")
def test_deadline_of_a_failed_write_does_not_extend_a_copy(near):
    near.set("k", 1, 100)
    with pytest.raises(TypeError, match="pickle"):
        near.set("k", (it for it in ()), None)
    with later(100):
        assert not is_copied(near, "k")


@only("database")
def test_transaction_reads_its_own_write_and_publishes_on_commit(near, start_worker):
    other = start_worker()
    near.set("k", "old")
    with transaction.atomic():
        near.set("k", "new")
        weft.flush()
        assert in_thread(lambda: caches["default"].get("k")) == other("cache.get('k')") == "old"
        assert near.get("k") == "new"
    weft.flush()
    assert near.get("k") == other("cache.get('k')") == "new"
    assert is_copied(near, "k")


@only("database")
@pytest.mark.parametrize(("method", "args"), [("set", ["k", "new"]), ("clear", [])])
def test_transaction_leaves_nothing_after_a_rollback(near, method, args):
    near.set("k", "old")
    with contextlib.suppress(RollbackError), transaction.atomic():
        getattr(near, method)(*args)
        assert in_thread(lambda: caches["default"].get("k")) == "old"
        assert near.get("k") != "old"
        raise RollbackError
    assert near.get("k") == "old"
    assert is_copied(near, "k")


@only("database")
def test_transaction_does_not_copy_from_its_snapshot(near):
    near.set("k", "old")
    with transaction.atomic():
        near.get("begins-the-snapshot")
        in_thread(lambda: caches["default"].set("k", "new"))
        assert near.get("k") == "old"
    assert near.get("k") == "new"


@only("database")
def test_transaction_under_manual_control_publishes_on_commit(near):
    near.set("k", 1)
    transaction.set_autocommit(False)
    connection.cursor().execute("BEGIN")
    near.set("k", 2)
    assert (in_thread(lambda: caches["default"].get("k")), near.get("k")) == (1, 2)
    transaction.commit()
    assert near.get("k") == 2
    assert is_copied(near, "k")


@only("file", "redis")
def test_transaction_does_not_concern_other_stores(near):
    connection.close()
    near.set("k", 1)
    assert is_copied(near, "k")
    assert connection.connection is None
    with transaction.atomic():
        near.set("k", 2)
        assert is_copied(near, "k")


def test_processes_read_nothing_stale_after_a_flush(start_worker):
    rng, workers = random.Random(0), [start_worker() for _ in range(2)]
    read = "get_many(['a', 'b', 3])"
    for _ in range(60):
        method, args, kwargs = random_call(rng)
        writer = rng.choice(workers)
        with contextlib.suppress(RemoteError):
            writer(f"bool(cache.{method}(*{args!r}, **{kwargs!r}))")
        writer("weft.flush()")
        for reader in workers:
            assert reader(f"cache.{read} == cache._store.{read}")
    assert all(it("cache._table.stats().hits") > 10 for it in workers)


@only("redis")
def test_processes_add_and_increment_atomically(near, start_worker):
    workers = [start_worker() for _ in range(3)]
    near.set("n", 0)
    race = "[(cache.add(i, 1), cache.get('n'), cache.incr('n')) for i in range(50)]"
    with ThreadPoolExecutor(len(workers)) as pool:
        results = [row for rows in pool.map(lambda it: it(race), workers) for row in rows]
    assert sum(added for added, _, _ in results) == 50
    assert sorted(count for _, _, count in results) == list(range(1, 151))


@only("file")
def test_processes_find_each_other_by_their_settings_module(start_worker, tmp_path):
    workers = [start_worker(tmp_path / name, WEFT_CLUSTER="") for name in ("web", "tasks")]
    eventually(lambda: len(workers[0]("weft.status().members")), 2)
    assert workers[0]("str(weft._peer._app.projects[0])") == str(tmp_path / "site")


@only("file")
@pytest.mark.parametrize(
    ("aliases", "message"),
    [
        ({"default": {"LOCATION": ""}}, "LOCATION must be the alias.*'shared'"),
        ({"default": {"LOCATION": ["shared"]}}, "LOCATION must be the alias"),
        ({"default": {"LOCATION": "default"}}, "'default' is itself a NearCache"),
        ({"shared": {"BACKEND": NEAR, "LOCATION": "default"}}, "'shared' is itself a NearCache"),
        ({"shared": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}, "each process"),
        ({"shared": {"BACKEND": BACKENDS["redis"], "LOCATION": "a,b"}}, "replicas"),
        ({"default": {"OPTIONS": None}}, "OPTIONS must be a dict"),
        ({"default": {"OPTIONS": {"MAX_ENTRIES": 1}}}, "'MAX_ENTRIES'.*CAPACITY"),
        ({"default": {"OPTIONS": {"CAPACITY": 0}}}, "capacity must be"),
        ({"default": {"OPTIONS": {"TTL": "1"}}}, "ttl must be"),
        ({"default": {"OPTIONS": {"MAX_STALENESS": -1}}}, "max_staleness must be"),
        ({"default": {"OPTIONS": {"REPEAT_AFTER": 100}}}, "repeat_after must be"),
        ({"default": {"OPTIONS": {"NAMESPACE": "a b"}}}, "NAMESPACE"),
        ({"default": {"OPTIONS": {"NAMESPACE": []}}}, "NAMESPACE"),
    ],
)
def test_settings_are_refused_with_the_cause(near, aliases, message):
    with configured(**aliases), pytest.raises(ImproperlyConfigured, match=message):
        caches["default"]


@only("file")
def test_settings_give_aliases_of_one_store_one_namespace(near):
    plain = {"BACKEND": NEAR, "LOCATION": "shared"}
    with configured(a=plain, b=plain, c=plain | {"OPTIONS": {"CAPACITY": 5}}):
        caches["a"].set("k", 1)
        assert is_copied(caches["a"], "k")
        caches["b"].clear()
        assert caches["a"].get("k") is None
        with pytest.raises(ImproperlyConfigured, match="already exists with capacity"):
            caches["c"]


def test_write_invalidates_the_copies_of_another_alias_of_the_store(near):
    twin = settings.CACHES["shared"] | {"VERSION": 2}
    twin["LOCATION"] = twin["LOCATION"].replace("127.0.0.1", "localhost")
    with configured(twin=twin, second={"BACKEND": NEAR, "LOCATION": "twin"}):
        for value in range(3):
            caches["default"].set("k", value, version=2)
            assert caches["second"].get("k") == caches["second"].get("k") == value
        assert caches["second"]._table.stats().hits == 3


@only("redis")
def test_replica_is_copied_only_with_repeats(near, redis_url, caplog, published):
    # The second database plays a replica, which this test updates itself.
    store = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{redis_url}/1"}
    both = store | {"LOCATION": [f"{redis_url}/0", f"{redis_url}/1"]}
    replica = near_settings() | {"LOCATION": "bare"}
    for options, is_repeated in [({}, False), ({"REPEAT_AFTER": 60}, True)]:
        with configured(default=near_settings(**options), shared=both, bare=store, replica=replica):
            caches["replica"].set("k", "old")
            published.clear()
            caches["default"].set("k", "new")
            # One for each near cache.
            assert len(published) == 2
            assert caches["default"].get("k") == "old"
            assert is_copied(caches["default"], "k") == is_repeated
    assert "reads from replicas; set REPEAT_AFTER" in caplog.text


@only("database")
def test_replica_of_a_table_is_not_copied(near, monkeypatch):
    near.set("k", 1)
    monkeypatch.setitem(connections.settings["other"], "NAME", connection.settings_dict["NAME"])
    monkeypatch.setattr("django.db.router.db_for_read", lambda _: "other")
    assert near.get("k") == 1
    assert not is_copied(near, "k")

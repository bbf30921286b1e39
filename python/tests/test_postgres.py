"""Runs Django, SQLAlchemy and psycopg services under gunicorn, with a delayed PostgreSQL standby.

Entries never expire, and the checker examines every read of every test. `apps.postgres.protocol`
describes the requests. Run pytest with `-rP` to see the counts.
"""

import contextlib
import functools
import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.exc import DBAPIError

import weft_mesh as weft
from apps.postgres.checker import Exchange, WrongReadError, check
from apps.postgres.client import SERVICES, SURVIVORS, VICTIM, Client, gunicorn
from apps.postgres.database import primary_and_standby
from apps.postgres.protocol import (
    DELAYS_S,
    ISOLATION_LEVELS,
    NO_REPEAT,
    READ_COMMITTED,
    Key,
    Request,
)
from support import eventually
from weft_mesh.sqlalchemy import invalidate_on_commit

ROUNDS_PER_DELAY = 3
REQUESTS_PER_CLIENT = 40
# Weft invalidates for 36 s after a commit whose outcome is unknown.
LATE_COMMIT_S = 30

each_isolation = pytest.mark.parametrize("isolation", ISOLATION_LEVELS)


class InconclusiveError(Exception):
    """The machine was too busy for a round to meet its preconditions."""


def require(condition, problem):
    if not condition:
        raise InconclusiveError(problem)


def run_until_conclusive(run_round, delays_s=DELAYS_S):
    """Calls `run_round` with a growing `repeat_after`. A failed assertion is never retried."""
    for delay_s in sorted(delays_s * ROUNDS_PER_DELAY):
        try:
            return run_round(delay_s)
        except InconclusiveError as error:
            print(f"inconclusive with repeat_after={delay_s}: {error}")
    pytest.fail("no round met its preconditions")


@contextlib.contextmanager
def without_clears(client, delay_s):
    """Requires that no survivor empties a cache, which would conceal a missing invalidation."""
    untouched = [client.new_key(delay_s)]
    client.fill(untouched)
    yield
    require(all(read.is_hit for read in client.read(untouched, SURVIVORS)), "a cache was emptied")


def change(keys, value=1):
    return [step for key in keys for step in [("write", key, value), ("invalidate", key)]]


@pytest.fixture(scope="module")
def database():
    with primary_and_standby() as database:
        yield database


# A group runs in one process of pytest-xdist, so that each service starts only once.
@pytest.fixture(
    scope="module", params=[pytest.param(it, marks=pytest.mark.xdist_group(it)) for it in SERVICES]
)
def service(request):
    return request.param


@pytest.fixture(scope="module")
def ports(service, database, tmp_path_factory):
    with gunicorn(service, database, tmp_path_factory.mktemp("service")) as ports:
        yield ports


@pytest.fixture
def client(ports, database, tmp_path):
    client = Client(ports, database, tmp_path)
    # Every worker joins, and opens its caches.
    client.fill([client.new_key(delay_s) for delay_s in [NO_REPEAT, *DELAYS_S]])
    yield client
    print(dict(check(client.history, functools.cache(database.committed))))


@each_isolation
def test_transaction_without_writes_fills_and_hits(client, isolation):
    key, other = client.new_key(), client.new_key()
    request = Request([("query", other), ("read", key)], isolation)
    eventually(lambda: [read.is_hit for read in client.send(0, request).reads()], [True, True])


@each_isolation
@pytest.mark.parametrize("ending", ["release", "undo", "fail"])
def test_uncommitted_write_is_visible_only_to_its_writer(client, database, isolation, ending):
    # The services write these values in different ways.
    for value in (1, 2, 3, 6):
        keys, gate = [client.new_key(), client.new_key()], client.new_gate()
        client.fill(keys[:1])
        reads = [("read", key) for key in keys]
        writes = [("write", key, value) for key in keys]
        steps = [("savepoint",), writes[0], reads[0], writes[1], *reads]
        steps += [*(("invalidate", key) for key in keys), *reads]
        steps += [("pause", gate), *reads, (ending,), *reads]
        with client.paused(0, Request(steps, isolation), gate):
            assert client.stale(keys) == []
        assert database.committed(keys[0].id) == ([0, value] if ending == "release" else [0])
        client.wait_until_fresh(keys)


@each_isolation
@pytest.mark.parametrize("writer", [0, 1], ids=["same-worker", "other-worker"])
def test_older_transaction_stores_no_old_value(client, isolation, writer):
    key, marker, gate = client.new_key(), client.new_key(), client.new_gate()
    reader = Request([("query", key), ("pause", gate), ("read", key)], isolation)
    with client.paused(0, reader, gate) as future:
        client.send(writer, Request(change([key]), isolation))
        # Invalidations arrive in order, so the marker shows that the key's have been applied.
        client.fill([marker])
        client.send(writer, Request(change([marker]), isolation))
        client.wait_until_fresh([marker])
    if isolation != READ_COMMITTED:
        assert [read.value for read in future.result().reads()] == [0, 0]
    assert client.stale([key]) == []


def test_nested_function_is_fresh_after_reads_during_commit(client):
    # These separate the key's two invalidations. In the wrong order, a read between them would
    # copy the old item into a new page.
    padding = [client.new_key() for _ in range(200)]
    for key in [client.new_key() for _ in range(3)]:
        gate = client.new_gate()
        steps = [("write", key, 1), ("invalidate", key, *padding), ("pause", gate)]
        with client.paused(0, Request(steps, READ_COMMITTED), gate) as future:
            client.fill([key])
            gate.open()
            while not future.done():
                client.read([key], SURVIVORS)
        client.wait_until_fresh([key])


@pytest.mark.xdist_group("sqlalchemy")
def test_write_through_a_view_is_not_stored(cache, database):
    number = next(database.unused_ids)
    database.primary.execute(f"CREATE VIEW writer AS SELECT set_item({number}, 1)::text")
    query = text(f"SELECT value FROM items WHERE id = {number}")
    port = database.primary.info.port
    engine = create_engine(f"postgresql+psycopg://weft@127.0.0.1:{port}/postgres")
    assert weft.ready()
    with engine.connect() as db:
        assert cache.get_or_load("before", lambda: db.scalar(query)) == 0
        db.execute(text("SELECT * FROM writer"))
        assert cache.get_or_load("after", lambda: db.scalar(query)) == 1
    engine.dispose()
    assert (cache.get("before"), cache.get("after")) == (0, None)


@pytest.mark.xdist_group("sqlalchemy")
@pytest.mark.parametrize(
    ("state", "is_in_doubt"), [("23503", False), ("40001", False), ("40003", True), ("57P01", True)]
)
def test_failed_commit_is_in_doubt_unless_rejected(cache, database, doubted, state, is_in_doubt):
    table = f"failing_{state}"
    database.primary.execute(f"""
        CREATE TABLE {table} (id int);
        CREATE FUNCTION {table}() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN RAISE USING ERRCODE = '{state}'; END $$;
        CREATE CONSTRAINT TRIGGER fail AFTER INSERT ON {table} INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION {table}()
    """)
    port = database.primary.info.port
    engine = create_engine(f"postgresql+psycopg://weft@127.0.0.1:{port}/postgres")
    with engine.connect() as db:
        db.execute(text(f"INSERT INTO {table} VALUES (1)"))
        invalidate_on_commit(db, cache, "key")
        with pytest.raises(DBAPIError, match=state):
            db.commit()
    engine.dispose()
    assert doubted == ["key"] * is_in_doubt


def random_request(rng, keys, values):
    reads = [("read", key) for key in rng.choices(keys, k=3)]
    if rng.random() < 0.6:
        return Request(reads, rng.choice([None, *ISOLATION_LEVELS]))
    # Transactions that write only one row cannot deadlock.
    key = rng.choice(keys)
    steps = reads[:1]
    for ending in rng.choices([None, "release", "undo"], k=rng.randint(1, 2)):
        write = [*change([key], next(values)), ("read", key)]
        steps += [("savepoint",), *write, (ending,), ("read", key)] if ending else write
    steps.append(("fail",) if rng.random() < 0.25 else reads[1])
    return Request(steps, rng.choice(ISOLATION_LEVELS))


def test_concurrent_transactions_leave_nothing_stale(client, database):
    def run_round(delay_s):
        rng, values = random.Random(1), itertools.count(1)
        kinds = [(NO_REPEAT, "primary"), (delay_s, "primary"), (delay_s, "standby")]
        keys = [client.new_key(*kind) for kind in kinds * 6]
        # The clients move through the keys together, so each key's last write races with reads.
        starts = [it * (len(keys) - 2) // REQUESTS_PER_CLIENT for it in range(REQUESTS_PER_CLIENT)]
        scripts = [
            (worker, [random_request(rng, keys[start : start + 3], values) for start in starts])
            for worker in [*SURVIVORS * 3, VICTIM]
        ]
        (gate := client.new_gate()).open()
        for index in (REQUESTS_PER_CLIENT // 3, REQUESTS_PER_CLIENT - 1):
            key = next(key for key in keys[starts[index] :] if key.delay_s)
            kill = Request(change([key], next(values)), READ_COMMITTED, "kill", gate)
            scripts[-1][1][index] = kill
        lags = []

        def lag_of(exchange):
            database.wait_for_standby()
            return time.monotonic() - exchange.sent_at

        def run_script(worker, requests):
            for request in requests:
                if request.fault:
                    # The guarantee needs a writer that has joined.
                    client.fill([client.new_key()], [worker])
                exchange = client.send(worker, request)
                assert (exchange.outcome == "killed") == (request.fault == "kill")
                if any(key.delay_s for key, _ in exchange.writes()):
                    lags.append(threads.submit(lag_of, exchange))

        with ThreadPoolExecutor(4 * len(scripts)) as threads:
            list(threads.map(lambda script: run_script(*script), scripts))
        lag_s = max(lag.result() for lag in lags)
        require(lag_s < delay_s, f"a write took {lag_s:.1f} s to reach the standby")
        client.wait_until_fresh(keys)

    # Under this load, the slowest write often outlasts the shortest delay.
    run_until_conclusive(run_round, DELAYS_S[1:])


def check_repair(client, database, written_at, key, control):
    """Checks that `key` becomes fresh, while `control` stays stale without repeats."""
    if key.server == "standby":
        database.wait_for_standby()
    lag_s = time.monotonic() - written_at
    require(lag_s < key.delay_s, f"the write took {lag_s:.1f} s to become visible")
    client.wait_until_fresh([key])
    stale = client.stale([control], SURVIVORS)
    require(len(stale) == 2 * len(SURVIVORS), "the control is not stale in both functions")


def test_lagging_standby_leaves_stale_values_only_without_repeats(client, database):
    def run_round(delay_s):
        keys = [client.new_key(it, "standby") for it in (delay_s, NO_REPEAT)]
        with without_clears(client, delay_s):
            client.fill(keys)
            with database.paused_standby():
                written_at = client.send(0, Request(change(keys), READ_COMMITTED)).sent_at
                assert {read.value for read in client.fill(keys, since=written_at)} == {0}
            check_repair(client, database, written_at, *keys)

    run_until_conclusive(run_round)


@each_isolation
def test_killed_writer_leaves_no_stale_value(client, database, isolation):
    def run_round(_delay_s):
        key, gate = client.new_key(), client.new_gate()
        request = Request(change([key]), isolation, "kill", gate)
        with without_clears(client, NO_REPEAT):
            client.fill([key])
            with client.paused(VICTIM, request, gate) as future:
                assert client.stale([key], SURVIVORS) == []
            assert future.result().outcome == "killed"
            assert database.committed(key.id) == [0, 1]
            client.wait_until_fresh([key])

    run_until_conclusive(run_round)


def test_commit_that_lands_after_its_error_is_invalidated(client, database, service):
    def run_round(fault, _delay_s):
        key, gate = client.new_key(), client.new_gate()
        with without_clears(client, NO_REPEAT):
            client.fill([key])
            with database.stalled_commits():
                with client.paused(0, Request(change([key]), READ_COMMITTED, fault, gate), gate):
                    eventually(database.has_stalled_commit)
                    failed_at = time.monotonic()
                assert {read.value for read in client.fill([key], since=failed_at)} == {0}
            eventually(lambda: database.committed(key.id), [0, 1])
            require(time.monotonic() - failed_at < LATE_COMMIT_S, "the commit landed too late")
            client.wait_until_fresh([key])

    for fault in ["disconnect", "cancel"] if service.endswith("async") else ["disconnect"]:
        run_until_conclusive(functools.partial(run_round, fault))


KEY = Key(1, NO_REPEAT, "primary")


@pytest.mark.parametrize(
    ("steps", "read_at", "value", "problem"),
    [
        ([], 3, 2, "never committed"),
        ([("savepoint",), ("write", KEY, 2), ("undo",)], 3, 2, "never committed"),
        ([], 0, 1, "not yet committed"),
        ([], 3, 0, "older than its worker's commit"),
        ([("savepoint",), ("write", KEY, 2), ("release",)], 3, 1, "missed its own write"),
    ],
)
def test_checker_detects_wrong_reads(steps, read_at, value, problem):
    reply = {"pid": 1, "outcome": "committed", "committing_at": 1}
    reads = {"reads": [[{"value": value, "loaded_at": read_at, "ended_at": read_at}]]}
    writer = Exchange(Request(change([KEY])), 0, 2, reply)
    reader = Exchange(Request([*steps, ("read", KEY)]), read_at, read_at, reply | reads)
    with pytest.raises(WrongReadError, match=problem):
        check([writer, reader], lambda _: [0, 1])

"""Loads that are steadily slow, stalled or hung, in virtual time."""

import asyncio
import collections
import selectors

import pytest

import weft_mesh as weft


class VirtualTime(selectors.DefaultSelector):
    """Advances a clock instead of waiting."""

    now = 0.0

    def select(self, timeout=None):
        assert timeout is not None, "every task waits for another"
        self.now += timeout
        return super().select(0)


class Database:
    """Counts queries. `durations` has the seconds that the next ones of each key take."""

    def __init__(self, cache):
        self.cache, self.queries = cache, 0
        self.durations = collections.defaultdict(list)
        self.stalls_until = 0

    async def query(self, key):
        self.queries += 1
        stall = max(0, self.stalls_until - asyncio.get_running_loop().time())
        await asyncio.sleep(stall + (self.durations[key] or [0.01]).pop(0))

    async def miss(self, keys, *durations, callers=10):
        """Returns the queries that a miss of each key causes, and when all waiters were done."""
        self.cache.clear()
        loop, queries = asyncio.get_running_loop(), self.queries
        began_at, loaders, waiters = loop.time(), [], []
        for key in keys:
            self.durations[key] = list(durations)
            for number in range(callers):
                call = self.cache.get_or_load_async(key, lambda key=key: self.query(key))
                (waiters if number else loaders).append(asyncio.create_task(call))
        await asyncio.gather(*waiters)
        waited = loop.time() - began_at
        await asyncio.gather(*loaders)
        return self.queries - queries, waited


@pytest.fixture
def database(new_cache):
    assert weft.ready()
    # The repeat of `clear` would follow the real clock.
    return Database(new_cache(repeat_after=0))


@pytest.fixture
def run(database, monkeypatch):
    clock = VirtualTime()
    loop = asyncio.SelectorEventLoop(clock)
    loop.time = lambda: clock.now
    with monkeypatch.context() as patch:
        patch.setattr(weft._native, "monotonic", loop.time)
        yield loop.run_until_complete
    loop.close()


@pytest.mark.parametrize("seconds", [20, 100])
def test_slow_load_runs_once_after_one_has_succeeded(database, run, seconds):
    run(database.miss(["first"], *[seconds] * 10))
    for key in ["first", "second"]:
        run(database.miss(["quick"]))
        assert run(database.miss([key], *[seconds + 1] * 10)) == (1, pytest.approx(seconds + 1))


def test_stall_of_all_keys_adds_few_queries(database, run):
    database.stalls_until = 120
    queries, _ = run(database.miss(range(100)))
    assert 100 <= queries <= 110


@pytest.mark.parametrize("keys", [1, 100])
def test_hung_loads_release_their_keys_every_time(database, run, keys):
    for _ in range(3):
        queries, waited = run(database.miss(range(keys), 3_600))
        assert queries == 2 * keys
        assert 30 <= waited < 32


def test_hung_load_releases_its_key_beside_one_that_always_hangs(database, run):
    async def main():
        hopeless = asyncio.create_task(database.miss(["hopeless"], *[3_600] * 10))
        await asyncio.sleep(5)
        _, waited = await database.miss(["hung"], 3_600)
        await hopeless
        return waited

    assert run(main()) < 60


def test_slow_load_is_forgotten_once_its_key_is_quick(database, run):
    run(database.miss(["key"], 600, callers=1))
    run(database.miss(["key"]))
    assert run(database.miss(["hung"], 3_600))[1] < 32

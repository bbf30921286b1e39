"""Single-flight loads in threads and tasks."""

import asyncio
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import TIMEOUT_S, eventually
from weft_mesh import _flights


class Source:
    """A loader that returns the number of its call. The first call blocks until it is released."""

    def __init__(self, error=None):
        self.calls, self.error = 0, error
        self.entered, self.released = threading.Event(), threading.Event()

    def __call__(self):
        self.calls += 1
        if (number := self.calls) == 1:
            self.entered.set()
            assert self.released.wait(TIMEOUT_S)
            if self.error is not None:
                raise self.error
        return number


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture(autouse=True)
def _unlimited_waits(monkeypatch):
    # Otherwise a deadlock would end by itself.
    monkeypatch.setattr(_flights, "WAIT_MAX_S", 3_600)


def waiters(cache):
    return sum(len(flight.wakers) for flight in list(cache._table.open().values()))


def start(pool, cache, source, count, tags=()):
    """Returns the futures of a caller that is loading, and of `count` that wait for it."""
    calls = [pool.submit(cache.get_or_load, "key", source, tags=tags)]
    assert source.entered.wait(TIMEOUT_S)
    calls += [pool.submit(cache.get_or_load, "key", source, tags=tags) for _ in range(count)]
    eventually(lambda: waiters(cache), count)
    return calls


def test_concurrent_misses_share_one_load(cache, pool):
    calls = start(pool, cache, source := Source(), 7)
    source.released.set()
    assert [call.result() for call in calls] == [1] * 8
    assert cache._table.open() == {}


def test_waiters_share_an_error_but_not_an_interruption(new_cache, pool):
    calls = start(pool, new_cache(), source := Source(KeyError()), 3)
    source.released.set()
    assert [call.exception() for call in calls] == [source.error] * 4
    calls = start(pool, new_cache(), source := Source(KeyboardInterrupt()), 3)
    source.released.set()
    assert calls[0].exception() is source.error
    assert [call.result() for call in calls[1:]] == [2] * 3


@pytest.mark.parametrize("error", [None, KeyError()])
@pytest.mark.parametrize("how", ["key", "tag", "clear"])
def test_overtaken_load_is_neither_stored_nor_joined(cache, pool, how, error):
    [first] = start(pool, cache, source := Source(error), 0, ["tag"])
    cache.clear() if how == "clear" else None
    cache.invalidate("key") if how == "key" else None
    cache.invalidate_tag("tag") if how == "tag" else None
    later = pool.submit(cache.get_or_load, "key", source, tags=["tag"])
    eventually(lambda: later.done() or waiters(cache) == 1)
    source.released.set()
    assert first.exception() is error
    assert (later.result(), cache.get("key"), source.calls) == (2, 2, 2)


def test_constant_invalidation_does_not_starve_waiters(cache, pool):
    source = Source()

    def overtaken():
        number = source()
        if number == 2:
            eventually(lambda: waiters(cache), 6)
        cache.invalidate("key")
        return number

    overtaken.entered = source.entered
    calls = start(pool, cache, overtaken, 7)
    source.released.set()
    assert [call.result() for call in calls] == [1] + [2] * 7
    assert cache.get("key") is None


def test_waiter_takes_over_from_a_stuck_loader(cache, pool, monkeypatch):
    monkeypatch.setattr(_flights, "WAIT_MAX_S", 0.01)
    start(pool, cache, source := Source(), 0)
    assert cache.get_or_load("key", source) == 2
    source.released.set()


def test_new_caller_does_not_wait_for_an_overdue_load(cache, pool, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(_flights, "WAIT_MAX_S", 0)
        start(pool, cache, source := Source(), 0)
    assert cache.get_or_load("key", source) == 2
    source.released.set()


def test_waiter_without_a_turn_to_hedge_gets_the_overdue_result(cache, pool, monkeypatch):
    monkeypatch.setattr(_flights, "WAIT_MAX_S", 0)
    monkeypatch.setattr(_flights, "_POLL_S", 0.01)
    requests = []
    monkeypatch.setattr(cache._table.hedges, "take_turn", lambda *it: requests.append(it))
    calls = start(pool, cache, source := Source(), 1)
    eventually(lambda: len(requests) > 1)
    source.released.set()
    assert [call.result() for call in calls] == [1, 1]


def test_recursion_runs_the_function_directly(cache):
    @cache.cached(key="same")
    def depth(left):
        return left and 1 + depth(left - 1)

    @cache.cached(key="async")
    async def task_depth(left):
        return left and 1 + await asyncio.create_task(task_depth(left - 1))

    assert [depth(5), depth(0), asyncio.run(task_depth(5))] == [5, 5, 5]


def test_loaders_that_need_each_other_do_not_deadlock(cache, pool):
    both = threading.Barrier(2)

    def load(key, other):
        def loader():
            both.wait(TIMEOUT_S)
            return cache.get_or_load(other, lambda: "inner")

        return cache.get_or_load(key, loader)

    assert list(pool.map(load, "ab", "ba", timeout=TIMEOUT_S)) == ["inner", "inner"]


@pytest.mark.parametrize("cancelled", [0, 1])
def test_cancelling_one_task_affects_no_other(cache, cancelled):
    caller, loads = contextvars.ContextVar("caller"), []

    @cache.cached(key="key")
    async def load(released):
        loads.append(caller.get())
        await released.wait()
        return len(loads)

    async def call(number, released):
        caller.set(number)
        return await load(released)

    async def main():
        released = asyncio.Event()
        tasks = [asyncio.create_task(call(number, released)) for number in range(4)]
        while waiters(cache) < 3:
            await asyncio.sleep(0)
        tasks.pop(cancelled).cancel()
        released.set()
        return await asyncio.gather(*tasks)

    # The newest waiter takes over, because it has the most time left.
    expected = [0, 3] if cancelled == 0 else [0]
    assert asyncio.run(main()) == [len(expected)] * 3
    assert loads == expected


def test_newest_thread_takes_over_from_an_interrupted_one(cache, pool):
    start(pool, cache, source := Source(KeyboardInterrupt()), 0)
    calls = []
    for number in range(4):
        calls.append(pool.submit(cache.get_or_load, "key", lambda number=number: number))
        eventually(lambda: waiters(cache), number + 1)
    source.released.set()
    assert [call.result() for call in calls] == [3] * 4


def test_cancelling_the_loader_and_its_successor_leaves_the_rest(cache):
    async def main():
        released = asyncio.Event()
        tasks = [asyncio.create_task(cache.get_or_load_async(1, released.wait)) for _ in range(3)]
        while waiters(cache) < 2:
            await asyncio.sleep(0)
        tasks[0].cancel(), tasks[2].cancel()
        released.set()
        return await tasks[1]

    assert asyncio.run(main())
    assert cache._table.open() == {}


def test_task_waits_for_a_thread_and_a_blocking_call_not_for_its_own_loop(cache, pool):
    async def main():
        start(pool, cache, source := Source(), 0)
        task = asyncio.create_task(cache.get_or_load_async("key", pytest.fail))
        await asyncio.sleep(0)
        source.released.set()
        assert await task == 1
        asyncio.ensure_future(cache.get_or_load_async("other", asyncio.Event().wait))  # noqa: RUF006
        await asyncio.sleep(0)
        assert cache.get_or_load("other", lambda: "direct") == "direct"

    asyncio.run(main())


def test_coroutine_reads_when_it_is_awaited(cache):
    values = [2, 1]

    @cache.cached
    async def read():
        return values.pop()

    assert asyncio.run(read()) == 1
    pending = read()
    read.invalidate()
    assert asyncio.run(pending) == 2

"""Every call is a hit, a miss or a bypass, and each result that was not stored has a reason."""

import asyncio
import contextlib
import os
import random

import pytest

import weft_mesh as weft
from weft_mesh import FunctionStats


@pytest.mark.parametrize("is_async", [False, True])
def test_counts_add_up_for_every_outcome(cache, is_async):
    runs = []

    def load(key, step):
        runs.append(step)
        if step == "invalidated":
            cache.invalidate(key)
        if step == "error":
            raise KeyError
        return iter([]) if step == "value" else step

    async def load_async(key, step):
        return load(key, step)

    function = cache.cached(key="{key}")(load_async if is_async else load)
    rng, expected = random.Random(1), {"invalidated", "error", "value", "snapshot", "transaction"}
    for _ in range(300):
        key, step = rng.randrange(200), rng.choice(["stored", *sorted(expected)])
        blocks = {"transaction": cache.changing("other"), "snapshot": weft.snapshot()}
        with contextlib.suppress(KeyError), blocks.get(step, contextlib.nullcontext()):
            cache.invalidate(key) if step == "snapshot" else None
            asyncio.run(function(key, step)) if is_async else function(key, step)
    bypasses = runs.count("transaction")
    assert function.stats() == FunctionStats(
        hits=300 - len(runs),
        misses=len(runs) - bypasses,
        bypasses=bypasses,
        fills=runs.count("stored"),
        not_stored={reason: runs.count(reason) for reason in expected},
    )


def test_cache_sums_its_functions_and_its_own_calls(cache):
    first, second = (cache.cached(key=f"{it} {{n}}")(lambda n: n) for it in ("first", "second"))
    first(1), first(1), first(1), second(1)
    cache.get("absent"), cache.get_or_load("own", int), cache.get("own")
    with cache.changing("other"):
        cache.get("own")
    assert (first.stats(), second.stats()) == (
        FunctionStats(hits=2, misses=1, fills=1),
        FunctionStats(misses=1, fills=1),
    )
    assert cache.stats() == weft.Stats(entries=3, hits=3, misses=4, fills=3, bypasses=1)


def test_callers_that_share_a_load_are_hits(cache):
    @cache.cached
    async def slow():
        await asyncio.sleep(0)

    async def main():
        await asyncio.gather(*(slow() for _ in range(5)))

    asyncio.run(main())
    assert slow.stats() == FunctionStats(hits=4, misses=1, fills=1)


def test_calls_without_a_mesh_are_bypasses(cache, monkeypatch):
    function = cache.cached(lambda: 1)
    weft.configure(caching=False)
    function(), function()
    weft.configure(caching=True)
    monkeypatch.setattr("weft_mesh._peer.start", lambda: "no socket")
    function()
    assert cache.stats() == weft.Stats(bypasses=3, not_stored={"off": 2, "joining": 1})


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_starts_at_zero(cache):
    function = cache.cached(lambda: 1)
    function(), function()
    if not (pid := os.fork()):
        os._exit(function.stats() != FunctionStats())
    assert (os.waitpid(pid, 0)[1], function.stats().hits) == (0, 1)

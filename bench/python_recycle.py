"""Recycles workers beside long-lived observers, to show that nothing is lost and costs level off.

Each worker is forked, joins, invalidates one key that the observers have cached, and exits.
"""

import contextlib
import multiprocessing
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import weft_mesh as weft
from docgen.markdown import Cell, table
from python_mesh import JOIN, TIMEOUT_S, Member, summary
from resp import BenchmarkError

# Enough to fill the tables of departed processes.
RECYCLES = 20_000
OBSERVERS = 3
# The workers that run at once, so that some join while others leave.
WORKERS = 4
# Observers cache this many keys at a time, so that their memory does not depend on the total.
BATCH = 100
# Each row ends with this many workers that run alone, so that the traffic is theirs.
SAMPLES = 20
ROWS = 4
# An invalidation that an observer has not applied this long after its batch counts as lost.
LOST_AFTER_S = 10
POLL_INTERVAL_S = 0.01

# A worker's milliseconds and bytes of traffic until it had joined.
Join = tuple[float, float]


def enter_network_namespace() -> None:
    """Runs this program again with a loopback interface of its own, unless it already has one."""
    if os.environ.get("BENCH_HAS_NAMESPACE") != str(os.getpid()):
        os.environ["BENCH_HAS_NAMESPACE"] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", *sys.orig_argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def loopback_bytes() -> int:
    return int(Path("/proc/net/dev").read_text().split(" lo:")[1].split()[0])


def work(key: int) -> Join:
    cache = weft.Cache("recycle", ttl=None)
    bytes_before, start = loopback_bytes(), time.perf_counter()
    if not weft.ready(TIMEOUT_S):
        raise BenchmarkError(f"worker {key} did not join: {weft.status().problem}")
    join = 1e3 * (time.perf_counter() - start), float(loopback_bytes() - bytes_before)
    cache.invalidate(key)
    return join


def run_workers(keys: range, at_once: int) -> list[Join]:
    with multiprocessing.get_context("fork").Pool(at_once, maxtasksperchild=1) as pool:
        joins = pool.map_async(work, keys, chunksize=1).get(TIMEOUT_S * len(keys))
        pool.close()
        pool.join()
    return joins


def cached_count(observer: Member, keys: range) -> int:
    return int(observer.number(f"sum(cache.get(key, 0) for key in {keys})"))


def recycle(observers: Sequence[Member], keys: range, at_once: int) -> tuple[int, list[Join]]:
    """Returns the number of keys that stayed in some observer, and the workers' joins."""
    for observer in observers:
        observer.run(f"for key in {keys}: cache.get_or_load(key, lambda: 1)")
        if cached_count(observer, keys) != len(keys):
            raise BenchmarkError("an observer does not cache")
    joins = run_workers(keys, at_once)
    deadline = time.monotonic() + LOST_AFTER_S
    while any(cached_count(it, keys) for it in observers) and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)
    lost = sum(any(cached_count(it, range(key, key + 1)) for it in observers) for key in keys)
    if not all(observer.number("cache.get('untouched', 0)") for observer in observers):
        raise BenchmarkError(f"an observer emptied its cache by {keys.stop}, which conceals losses")
    return lost, joins


def run(stack: contextlib.ExitStack, divisor: int) -> bool:
    """Prints the table, and returns whether every invalidation arrived."""
    observers = [Member(stack) for _ in range(OBSERVERS)]
    for observer in observers:
        observer.run(f"{JOIN}; cache = weft.Cache('recycle', ttl=None)")
        observer.run("cache.get_or_load('untouched', lambda: 1)")
    rows: list[list[Cell]] = []
    done = lost = 0
    for goal in [SAMPLES, *(RECYCLES // divisor * row // ROWS for row in range(1, ROWS + 1))]:
        while done < goal - SAMPLES:
            keys = range(done, min(done + BATCH, goal - SAMPLES))
            lost, done = lost + recycle(observers, keys, WORKERS)[0], keys.stop
        missed, joins = recycle(observers, range(done, done + SAMPLES), 1)
        lost, done = lost + missed, done + SAMPLES
        memory = statistics.median(observer.memory_mib("Rss") for observer in observers)
        times, sizes = zip(*joins, strict=True)
        rows.append([done, lost, memory, *summary(times), *summary(sizes)])
        print(f"bench-python: {done} recycles, {lost} lost", file=sys.stderr)
    headings = ["Recycles", "Lost (target: 0)", "Observer's RSS, MiB"]
    print(table([*headings, "Join, ms", "Range", "Join, bytes", "Range"], rows))
    return lost == 0

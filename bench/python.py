"""Measures the Python package's hits, invalidations and idle cost, and prints Markdown tables.

Run it through scripts/bench-python.sh. All processes share this machine's cores.
"""

import argparse
import contextlib
import functools
import importlib.metadata
import pickle
import platform
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import cachebox
import cachetools
import python_recycle
import redis
import resp
import weft_mesh as weft
from django.conf import settings
from django.core.cache import caches
from docgen.markdown import Cell, table
from python_mesh import JOIN, TIMEOUT_S, Member, summary, use_private_mesh
from resp import BenchmarkError

KEYS = 1_000
CAPACITY = 10_000
# Longer than a run, so that every lookup checks an expiry time and none misses.
TTL_S = 3_600
PROCESSES = 8
IDS = list(range(KEYS))
NAMES = [f"user{number}" for number in IDS]
# Many short rounds make a disturbance affect all candidates alike.
ROUNDS = 31
ROUND_S = 0.05
INVALIDATIONS_PER_ROUND = 20
# A write that follows another at once waits longer for its acknowledgement, so both are measured.
PAUSES_MS = (10, 0)
CALLS_PER_S = 100
PACKETS_MAX = 17.5
IDLE_S = 30
QUICK_DIVISOR = 10

# Looks every key up once.
Pass = Callable[[], None]
Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


@dataclass
class Candidate:
    """A row of the table of hits."""

    call: str
    name: str
    look_up: Pass
    baseline: "Candidate | None" = None
    ratio_max: float | None = None
    rounds_ns: list[float] = field(default_factory=list)


class Source:
    """Creates values, and counts them to prove that the timed calls are hits."""

    loads = 0

    @classmethod
    def load(cls, key: object) -> dict[str, object]:
        cls.loads += 1
        return {"id": key, "name": "Ada", "email": "ada@example.com", "age": 36, "active": True}


def calls(function: Callable[[Any], object], keys: Sequence[object]) -> Pass:
    def look_up() -> None:
        for key in keys:
            function(key)

    return look_up


def with_one_argument(keys: Sequence[object], decorate: Decorator) -> Pass:
    return calls(decorate(lambda key: Source.load(key)), keys)


def with_connection(decorate: Decorator) -> Pass:
    @decorate
    def user(db: object, id: int) -> object:  # noqa: A002
        return Source.load(id)

    def look_up(db: object = object()) -> None:
        for key in IDS:
            user(db, key)

    return look_up


def decorator_candidates() -> list[Candidate]:
    shapes: list[tuple[str, Callable[[Decorator], Pass], str | None]] = [
        ("`user(42)`", functools.partial(with_one_argument, IDS), None),
        ('`user("user42")`', functools.partial(with_one_argument, NAMES), None),
        ("`user(db, 42)`", with_connection, "{id}"),
    ]
    candidates = []
    for number, (call, build, key) in enumerate(shapes):
        lru = Candidate(call, "`lru_cache`", build(functools.lru_cache(CAPACITY)))
        shared = weft.Cache(f"shared-{number}", capacity=CAPACITY, ttl=TTL_S)
        copied = weft.Cache(f"copied-{number}", capacity=CAPACITY, ttl=TTL_S, copy=True)
        candidates += [lru, Candidate(call, "**Weft**", build(shared.cached(key=key)), lru, 2)]
        others: dict[str, Decorator] = {
            "cachebox": cachebox.cached(cachebox.LRUCache(CAPACITY)),
            "cachetools": cachetools.cached(cachetools.LRUCache(CAPACITY)),
        }
        if number == 0:
            others["**Weft**, `copy=True`"] = copied.cached(key=key)
        candidates += [Candidate(call, name, build(it), lru) for name, it in others.items()]
    return candidates


def store_candidates(client: redis.Redis) -> list[Candidate]:
    local = {
        "BACKEND": "django.core.cache.backends.locmem.LocMemCache",
        "OPTIONS": {"MAX_ENTRIES": CAPACITY},
    }
    shared = {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": f"redis://{resp.HOST}:{client.get_connection_kwargs()['port']}",
    }
    near = {
        "BACKEND": "weft_mesh.django.NearCache",
        "LOCATION": "shared",
        "OPTIONS": {"CAPACITY": CAPACITY, "TTL": TTL_S},
    }
    settings.configure(CACHES={"default": local, "shared": shared, "near": near})
    for name in NAMES:
        client.set(name, pickle.dumps(Source.load(name)), ex=TTL_S)
        for alias in ("default", "near"):
            caches[alias].set(name, Source.load(name), TTL_S)
    calls(caches["near"].get, NAMES)()
    # Only the near cache's own copies can answer from now on.
    caches["shared"].delete_many(NAMES)
    if not all(map(caches["near"].get, NAMES)):
        raise BenchmarkError("the near cache does not keep its values")

    def from_redis(key: str) -> object:
        data: Any = client.get(key)
        return pickle.loads(data)

    call = '`get("user42")`'
    locmem = Candidate(call, "LocMemCache", calls(caches["default"].get, NAMES))
    return [
        locmem,
        Candidate(call, "**Weft**'s `NearCache`", calls(caches["near"].get, NAMES), locmem, 1),
        Candidate(call, "redis-py", calls(from_redis, NAMES), locmem),
    ]


def nanoseconds_per_hit(look_up: Pass) -> float:
    passes, start = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - start) < ROUND_S:
        look_up()
        passes += 1
    return 1e9 * elapsed / (passes * KEYS)


def hits(client: redis.Redis, rounds: int) -> bool:
    candidates = decorator_candidates() + store_candidates(client)
    for candidate in candidates:
        candidate.look_up()
    loads = Source.loads
    for number in range(rounds):
        for candidate in candidates[:: -1 if number % 2 else 1]:
            candidate.rounds_ns.append(nanoseconds_per_hit(candidate.look_up))
    if Source.loads != loads:
        raise BenchmarkError(f"{Source.loads - loads} of the timed calls were misses")
    rows: list[list[Cell]] = []
    for it in candidates:
        row: list[Cell] = [it.call, it.name, statistics.median(it.rounds_ns), *[None] * 5]
        if it.baseline:
            pairs = zip(it.rounds_ns, it.baseline.rounds_ns, strict=True)
            ratio, spread = summary([own / other for own, other in pairs])
            row[3:6] = it.baseline.name, ratio, spread
            if it.ratio_max:
                row[6:] = f"at most {it.ratio_max}", ratio <= it.ratio_max
        rows.append(row)
    headings = ["Call", "Cache", "Hit, ns", "Compared with", "Ratio", "Range over rounds"]
    return report([*headings, "Target", "Met"], rows)


def invalidations(client: redis.Redis, rounds: int) -> None:
    cache = weft.Cache("idle")

    def invalidate_and_flush(key: str) -> None:
        cache.invalidate(key)
        weft.flush()

    operations: dict[str, Callable[[str], object]] = {
        "`invalidate`": cache.invalidate,
        "`invalidate` and `flush`": invalidate_and_flush,
        "redis-py's `delete`": client.delete,
    }
    samples: dict[tuple[str, int], list[list[float]]] = {
        (name, pause_ms): [] for pause_ms in PAUSES_MS for name in operations
    }
    for _ in range(rounds):
        for (name, pause_ms), by_round in samples.items():
            by_round.append(times := [])
            for key in NAMES[:INVALIDATIONS_PER_ROUND]:
                time.sleep(pause_ms / 1e3)
                start = time.perf_counter()
                operations[name](key)
                times.append(1e6 * (time.perf_counter() - start))
            weft.flush()
    rows: list[list[Cell]] = []
    for (name, pause_ms), by_round in samples.items():
        p99 = statistics.quantiles((it for times in by_round for it in times), n=100)[-1]
        medians = [statistics.median(times) for times in by_round]
        rows.append([name, pause_ms, *summary(medians), p99])
    headings = [f"Write, with {PROCESSES} processes", "Pause before it, ms"]
    report([*headings, "p50, µs", "Range over rounds", "p99, µs"], rows)


def udp_packets_sent() -> int:
    """Counts those of the whole machine, which must therefore be idle."""
    lines = Path("/proc/net/snmp").read_text().splitlines()
    names, counts = (line.split() for line in lines if line.startswith("Udp:"))
    return int(counts[names.index("OutDatagrams")])


def packets(calls: int) -> bool:
    cache, before, start = weft.Cache("idle"), udp_packets_sent(), time.monotonic()
    for number, key in enumerate(NAMES[:calls]):
        time.sleep(max(0, start + number / CALLS_PER_S - time.monotonic()))
        cache.invalidate(key)
    each = (udp_packets_sent() - before) / calls
    label = f"Packets per Python `invalidate`, {PROCESSES} processes, {CALLS_PER_S} calls/s"
    print(f"{label}: {each:.1f} (at most {PACKETS_MAX})", end="\n\n", flush=True)
    return each <= PACKETS_MAX


def idle(seconds: float) -> bool:
    """Half of the workers have already imported modules that Weft and most services share."""
    with contextlib.ExitStack() as stack:
        members = [Member(stack) for _ in range(PROCESSES)]
        groups = {"a bare interpreter": members[::2], "`asyncio` and `logging`": members[1::2]}
        for number, member in enumerate(members):
            member.run("import time, asyncio, logging" if number % 2 else "import time")
        before = {(it, kind): it.memory_mib(kind) for it in members for kind in ("Rss", "Pss")}
        join(members)
        # The traffic of joining subsides first.
        time.sleep(seconds / 5)
        start, used = time.monotonic(), {it: it.number("time.process_time()") for it in members}
        time.sleep(seconds)
        shares = [
            100 * (it.number("time.process_time()") - used[it]) / (time.monotonic() - start)
            for it in members
        ]
        results = [("CPU, % of a core", shares, 0.5)]
        for kind in ("Rss", "Pss"):
            for name, group in groups.items():
                added = [it.memory_mib(kind) - before[it, kind] for it in group]
                results.append((f"{kind.upper()} added to {name}, MiB", added, 10))
    rows: list[list[Cell]] = [
        [label, *summary(figures), f"at most {most}", statistics.median(figures) <= most]
        for label, figures, most in results
    ]
    headings = [f"Idle worker, one of {PROCESSES}", "Median", "Range over workers", "Target", "Met"]
    return report(headings, rows)


def join(members: Sequence[Member]) -> None:
    for member in members:
        member.run(f"{JOIN}; weft.Cache('idle').get_or_load('key', dict)")


def report(headings: Sequence[str], rows: Sequence[Sequence[Cell]]) -> bool:
    """Prints a table, and returns whether no row ends with a missed target."""
    print(table(headings, rows), end="\n\n", flush=True)
    return all(row[-1] is not False for row in rows)


def speed(stack: contextlib.ExitStack, divisor: int) -> bool:
    (server,) = resp.start_redis("redis-server", stack, 1)
    client = stack.enter_context(redis.Redis(resp.HOST, server.port))
    with contextlib.ExitStack() as mesh:
        join([Member(mesh) for _ in range(PROCESSES - 1)])
        mesh.callback(weft.close)
        if not weft.ready(TIMEOUT_S):
            raise BenchmarkError(f"cannot join the mesh: {weft.status().problem}")
        is_met = hits(client, ROUNDS // divisor)
        invalidations(client, ROUNDS // divisor)
        is_met &= packets(KEYS // divisor)
    is_met &= idle(IDLE_S / divisor)
    packages = ("cachebox", "cachetools", "Django", "redis")
    versions = ", ".join(f"{name} {importlib.metadata.version(name)}" for name in packages)
    print(f"Python {platform.python_version()}, with the packages {versions}.")
    return is_met


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench-python.sh", description=__doc__)
    parser.add_argument(
        "mode", nargs="?", choices=["recycle"], help="recycle 20,000 workers instead"
    )
    parser.add_argument("--quick", action="store_true", help="do a tenth of the work")
    options = parser.parse_args()
    divisor = QUICK_DIVISOR if options.quick else 1
    # Exiting through an exception stops the other processes.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        if options.mode:
            python_recycle.enter_network_namespace()
        with contextlib.ExitStack() as stack:
            use_private_mesh(stack)
            return 0 if (python_recycle.run if options.mode else speed)(stack, divisor) else 1
    except (BenchmarkError, OSError, subprocess.SubprocessError, weft.MeshError) as error:
        print(f"bench-python: {error}", file=sys.stderr)
        return 4


if __name__ == "__main__":
    sys.exit(main())

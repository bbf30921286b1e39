"""Measures the agent's memory, and what small changes of large data cost.

Run it through scripts/bench-memory.sh. Memory is the resident size of the whole process.
"""

import argparse
import contextlib
import random
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import resp
from resp import BenchmarkError, Command, Server, key_name

MIB = 1 << 20
LIMIT_MIB = 64
RANDOM = random.Random(1)

# A label, the measured figure, and the most that it may be.
Row = tuple[str, float, float]
# Returns the command with a given number.
Workload = Callable[[int], Command]


def strings(size: int, number: int) -> Command:
    return ("SET", key_name(number), RANDOM.randbytes(size), "EX", "3600")


def elements(verb: str, count: int, size: int, commands_per_key: int, number: int) -> Command:
    command: list[bytes | str] = [verb, key_name(number // commands_per_key)]
    for index in range(count):
        name = f"field{number % commands_per_key * count + index}"
        command += {"HSET": [name], "ZADD": [str(number)]}.get(verb, [])
        command.append(RANDOM.randbytes(size))
    return command


# Each writes about three times the limit.
FILLING: dict[str, tuple[int, Workload]] = {
    "strings of 8 bytes": (1_000_000, partial(strings, 8)),
    "strings of 100 bytes": (700_000, partial(strings, 100)),
    "strings of 10 kB": (20_000, partial(strings, 10_000)),
    "strings of 1 MB": (300, partial(strings, 1_000_000)),
    "hashes of 10 fields": (500_000, partial(elements, "HSET", 10, 8, 1)),
    "hashes of 1,000 fields": (20_000, partial(elements, "HSET", 25, 50, 40)),
    "sets of 1,000 members": (30_000, partial(elements, "SADD", 25, 12, 40)),
    "lists of 1,000 items": (20_000, partial(elements, "RPUSH", 25, 100, 40)),
    "sorted sets of 1 member": (900_000, partial(elements, "ZADD", 1, 8, 1)),
    "sorted sets of 1,000 members": (30_000, partial(elements, "ZADD", 25, 12, 40)),
}
SMALL: dict[str, tuple[int, Workload]] = {
    "hashes of 5 fields": (50_000, partial(elements, "HSET", 5, 6, 1)),
    "hashes of 100 fields": (20_000, partial(elements, "HSET", 100, 8, 1)),
    "sorted sets of 1 member": (900_000, partial(elements, "ZADD", 1, 8, 1)),
}


def write(server: Server, numbers: range, workload: Workload) -> None:
    step = max(1, 100_000 // len(resp.encode([workload(0)])))
    for start in range(0, len(numbers), step):
        server.pipeline([workload(number) for number in numbers[start : start + step]])


def peak_mib(server: Server) -> float:
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024


def received_bytes(address: str) -> float:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/metrics") as response:
        lines = response.read().decode().splitlines()
    counters = (line for line in lines if line.startswith("weft_packet_bytes_total"))
    return next(float(line.split()[-1]) for line in counters if '"in"' in line)


def idle(binary: Path) -> Iterator[Row]:
    with contextlib.ExitStack() as stack:
        yield "MiB of an idle agent", peak_mib(resp.start_weft(binary, stack, 1)[0]), 25


def limit(binary: Path) -> Iterator[Row]:
    """Reports the higher peak of a leader and its follower."""
    flags = ["--resp-maxmemory", f"{LIMIT_MIB}MiB", "--resp-maxmemory-policy", "allkeys-lru"]
    for name, (count, workload) in FILLING.items():
        with contextlib.ExitStack() as stack:
            group = resp.start_weft(binary, stack, 2, flags)
            write(group[0], range(count), workload)
            resp.wait_for_replicas(group)
            peak = max(map(peak_mib, group))
            yield f"MiB at a limit of {LIMIT_MIB}, {name}", peak, 1.3 * LIMIT_MIB + 40


def small(binary: Path) -> Iterator[Row]:
    for name, (count, workload) in SMALL.items():
        growths = []
        for start in (partial(resp.start_weft, binary), partial(resp.start_redis, "redis-server")):
            with contextlib.ExitStack() as stack:
                (server,) = start(stack, 1)
                before = server.resident_bytes()
                write(server, range(count), workload)
                growths.append(server.resident_bytes() - before)
        yield f"Growth relative to Redis, {count:,} {name}", growths[0] / growths[1], 3


def changes(binary: Path) -> Iterator[Row]:
    """Restarts a follower that has 2,000,000 expiring keys, and then changes large keys."""
    keys, missed, workload = 2_000_000, 5_000, partial(strings, 100)
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        leader, first = resp.start_weft(binary, stack, 2)
        http = first.command[first.command.index("--http") + 1]
        command = [*first.command, "--replicated-dir", directory]
        command += ["--seed", leader.command[leader.command.index("--bind") + 1]]

        def restart(follower: Server, numbers: range) -> Server:
            follower.process.terminate()
            follower.process.wait(resp.TIMEOUT_S)
            write(leader, numbers, workload)
            started = Server(stack, command, follower.port)
            resp.wait_until(lambda: started.info()["loading"] == "0", BenchmarkError("no restart"))
            resp.wait_for_replicas([leader, started])
            return started

        follower = restart(restart(first, range(keys)), range(keys, keys + missed))
        yield "MB fetched by a restart that missed 0.6 of 370 MB", received_bytes(http) / 1e6, 10

        leader.pipeline([("SET", "large", RANDOM.randbytes(100_000)), ("WAIT", "1", "0")])
        before = received_bytes(http)
        for seconds in range(1_000, 2_000):
            leader.call("EXPIRE", "large", str(seconds))
        resp.wait_for_replicas([leader, follower])
        yield "Bytes sent for EXPIRE of 100 kB", (received_bytes(http) - before) / 1_000, 1_000

        write(leader, range(3_000), lambda n: ("SADD", "set", *(f"{n}:{i}" for i in range(100))))
        yield "ms that a write waits, UNLINK of 300,000", longest_ms(leader, "UNLINK", "set"), 50
        yield "ms that a write waits, FLUSHALL of 2,000,000", longest_ms(leader, "FLUSHALL"), 50


def longest_ms(server: Server, *command: str) -> float:
    """Returns the longest time that a command or one of the next writes takes."""
    longest = 0.0
    for next_command in [command, *[("INCR", "counter")] * 2_000]:
        start = time.perf_counter()
        server.call(*next_command)
        longest = max(longest, time.perf_counter() - start)
    return longest * 1_000


def main() -> int:
    measurements = {measure.__name__: measure for measure in (idle, limit, small, changes)}
    parser = argparse.ArgumentParser(prog="scripts/bench-memory.sh", description=__doc__)
    parser.add_argument("--only", action="append", choices=measurements, help="can be repeated")
    names, status = parser.parse_args().only or measurements, 0
    # Exiting through an exception stops the servers.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        binary = resp.agent_binary()
        for label, figure, most in (row for name in names for row in measurements[name](binary)):
            verdict = "met" if figure <= most else "NOT MET"
            print(f"{label:<60}{figure:>9.1f}  <= {most:<6g}{verdict}", flush=True)
            status |= figure > most
    except (BenchmarkError, OSError, subprocess.SubprocessError) as error:
        print(f"bench-memory: {error}", file=sys.stderr)
        return 4
    return status


if __name__ == "__main__":
    sys.exit(main())

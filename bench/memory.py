"""Measures the agent's memory, and what small changes of large data cost.

Run it through scripts/bench-memory.sh. Unless stated, memory is the resident size of the process.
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
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import memory_shapes
import resp
from resp import BenchmarkError, Command, Server, key_name

MIB = 1 << 20
LIMIT_MIB = 64
LIMIT_FLAGS = ["--resp-maxmemory", f"{LIMIT_MIB}MiB", "--resp-maxmemory-policy", "allkeys-lru"]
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


def allowed_mib(limit_mib: int) -> float:
    """The formula in docs/operations/sizing.md."""
    return 1.3 * limit_mib + 40


def peak_mib(server: Server) -> float:
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024


def metric(address: str, name: str, label: str) -> float:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/metrics") as response:
        lines = response.read().decode().splitlines()
    series = (line for line in lines if line.startswith(name))
    return next(float(line.split()[-1]) for line in series if f'"{label}"' in line)


def received_bytes(address: str) -> float:
    return metric(address, "weft_packet_bytes_total", "in")


def idle(binary: Path) -> Iterator[Row]:
    with contextlib.ExitStack() as stack:
        yield "MiB of an idle agent", peak_mib(resp.start_weft(binary, stack, 1)[0]), 25


def limit(binary: Path) -> Iterator[Row]:
    """Reports the higher peak of a leader and its follower."""
    for name, (count, workload) in FILLING.items():
        with contextlib.ExitStack() as stack:
            group = resp.start_weft(binary, stack, 2, LIMIT_FLAGS)
            write(group[0], range(count), workload)
            resp.wait_for_replicas(group)
            peak = max(map(peak_mib, group))
            yield f"MiB at a limit of {LIMIT_MIB}, {name}", peak, allowed_mib(LIMIT_MIB)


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


def edits(binary: Path) -> Iterator[Row]:
    """Edits one field of each small hash while the leader may not rewrite the hashes."""

    def growth(server: Server) -> float:
        before = server.used_bytes()
        memory_shapes.edit_small_hashes(server, 1)
        return server.used_bytes() / before

    def create_or_edit(number: int) -> Command:
        return elements("HSET", 1 if number % 2 else 10, 8, 1, number // 2)

    with contextlib.ExitStack() as stack:
        flags = ["--replicated-dir", stack.enter_context(tempfile.TemporaryDirectory())]
        (first,) = resp.start_weft(binary, stack, 1, flags)
        memory_shapes.SMALL_HASHES.write(first)
        first.process.terminate()
        first.process.wait(resp.TIMEOUT_S)
        (restarted,) = resp.start_weft(binary, stack, 1, flags)
        yield "Growth of used_memory, hashes edited after a restart", growth(restarted), 2
    with contextlib.ExitStack() as stack:
        leader, follower = resp.start_weft(binary, stack, 2, LIMIT_FLAGS)
        memory_shapes.SMALL_HASHES.write(leader)
        follower.process.kill()
        resp.wait_until(lambda: leader.info()["weft_agents"] == "1", BenchmarkError("no failure"))
        yield "Growth of used_memory, hashes edited after a crash", growth(leader), 2
        write(leader, range(400_000), create_or_edit)
        label = f"MiB at a limit of {LIMIT_MIB}, hashes edited after a crash"
        yield label, peak_mib(leader), allowed_mib(LIMIT_MIB)


def longest_wait_ms(server: Server, workload: Workload, is_done: Callable[[], bool]) -> float:
    """Sends ten commands about every millisecond, and returns the longest wait for replies."""
    longest = 0.0
    while not (longest and is_done()):
        commands = [workload(number) for number in range(10)]
        start = time.perf_counter()
        server.pipeline(commands)
        longest = max(longest, time.perf_counter() - start)
        time.sleep(0.001)
    return longest * 1_000


def trims(binary: Path) -> Iterator[Row]:
    """Writes through a follower until the leader has trimmed a key and freed its memory."""

    def trim(leader: Server, command: str) -> None:
        leader.call(*command.split())
        resp.wait_until(lambda: leader.used_bytes() < MIB, BenchmarkError("no memory was freed"))

    cases: dict[str, Workload] = {
        "XTRIM k MAXLEN 1000": lambda n: ("XADD", "k", *memory_shapes.stream_entry(n)),
        "XADD k MAXLEN 1000 * f v": lambda n: ("XADD", "k", "*", "field", str(n)),
        "LTRIM k -1000 -1": lambda n: ("RPUSH", "k", str(n)),
        "ZREMRANGEBYSCORE k 0 398999": lambda n: ("ZADD", "k", str(n), str(n)),
    }
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        leader, follower = group = resp.start_weft(binary, stack, 2)
        for command, workload in cases.items():
            leader.call("DEL", "k")
            write(leader, range(400_000), workload)
            resp.wait_for_replicas(group)
            trimming = pool.submit(trim, leader, command)
            wait_ms = longest_wait_ms(follower, partial(strings, 8), trimming.done)
            trimming.result()
            yield f"ms that a write waits, {command.split()[0]} of 400,000 to 1,000", wait_ms, 250


def cpu_seconds(group: resp.Group, count: int, workload: Workload) -> float:
    """Returns the processor time that all servers need for pipelined commands."""
    resp.wait_for_replicas(group)
    before = sum(server.cpu_seconds() for server in group)
    for start in range(0, count, resp.PIPELINE):
        group[0].pipeline([workload(start + index) for index in range(resp.PIPELINE)])
    resp.wait_for_replicas(group)
    return sum(server.cpu_seconds() for server in group) - before


def sketches(binary: Path) -> Iterator[Row]:
    """Adds distinct members. One HyperLogLog soon becomes dense, and a thousand stay sparse."""
    cases: dict[str, Workload] = {
        "PFADD to 1 key": lambda n: ("PFADD", "dense", str(n)),
        "PFADD to 1,000 keys": lambda n: ("PFADD", key_name(n % 1_000), str(n)),
        "PFCOUNT of 100,000 members": lambda _: ("PFCOUNT", "dense"),
        "PFCOUNT of 100 members": lambda n: ("PFCOUNT", key_name(n % 1_000)),
    }
    with contextlib.ExitStack() as stack:
        groups = resp.start_weft(binary, stack, 1), resp.start_redis("redis-server", stack, 1)
        for name, workload in cases.items():
            weft, redis = (cpu_seconds(group, 100_000, workload) for group in groups)
            yield f"CPU relative to Redis, {name}", weft / redis, 10


def bitmaps(binary: Path) -> Iterator[Row]:
    """Counts the processor time of a leader and its follower."""

    def edit(template: str, size: int, _: int) -> Command:
        return template.format(byte=RANDOM.randrange(size), bit=RANDOM.randrange(8 * size)).split()

    with contextlib.ExitStack() as stack:
        group = resp.start_weft(binary, stack, 2)
        for template in (
            "SETBIT k {bit} 1",
            "BITFIELD k INCRBY u8 #{byte} 1",
            "SETRANGE k {byte} x",
            "APPEND k x",
        ):
            costs = []
            for size in (16 * MIB, 2 * MIB):
                group[0].pipeline([("SET", "k", bytes(size)), edit(template, size, 0)])
                costs.append(cpu_seconds(group, 5_000, partial(edit, template, size)))
            yield f"CPU in 16 MiB relative to 2 MiB, {template.split()[0]}", costs[0] / costs[1], 2


def save(binary: Path, megabytes: int) -> Iterator[Row]:
    """Overwrites random keys of a full agent until its next periodic snapshot is complete."""
    # Each key has 1,000 bytes with its value, and counts as 1,380.
    keys, workload = 1_000 * megabytes, partial(strings, 984)
    limit_mib = keys * 1_400 // MIB + 1
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        flags = ["--replicated-dir", stack.enter_context(tempfile.TemporaryDirectory())]
        (agent,) = resp.start_weft(binary, stack, 1, flags, limit=f"{limit_mib}MiB")
        write(agent, range(keys), workload)
        http, filled_at = agent.command[agent.command.index("--http") + 1], time.monotonic()

        def is_saved() -> bool:
            time.sleep(1)
            elapsed = time.monotonic() - filled_at
            return metric(http, "weft_snapshot_age_seconds", "redis0") < elapsed

        saving = pool.submit(resp.wait_until, is_saved, BenchmarkError("no snapshot was saved"))
        wait_ms = longest_wait_ms(agent, lambda _: workload(RANDOM.randrange(keys)), saving.done)
        saving.result()
        yield f"ms that a write waits, saving {megabytes:,} MB", wait_ms, 20
        label = f"MiB at a limit of {limit_mib:,}, saving {megabytes:,} MB"
        yield label, peak_mib(agent), allowed_mib(limit_mib)


def main() -> int:
    measurements: dict[str, Callable[[Path], Iterator[Row]]] = {
        measure.__name__: measure
        for measure in (idle, limit, small, changes, edits, trims, sketches, bitmaps)
    }
    parser = argparse.ArgumentParser(prog="scripts/bench-memory.sh", description=__doc__)
    choices = [*measurements, "save", "shapes"]
    parser.add_argument("--only", action="extend", nargs="+", choices=choices, help="default: all")
    parser.add_argument("--save-mb", type=int, default=1_000, help="data to save (default: 1000)")
    options = parser.parse_args()
    if options.save_mb < 1:
        parser.error("--save-mb must be at least 1")
    measurements["save"] = partial(save, megabytes=options.save_mb)
    names, status = options.only or choices, 0
    # Exiting through an exception stops the servers.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        binary = resp.agent_binary()
        selected = [measurements[name] for name in names if name in measurements]
        for label, figure, most in (row for measure in selected for row in measure(binary)):
            verdict = "met" if figure <= most else "NOT MET"
            print(f"{label:<60}{figure:>9.1f}  <= {most:<7g}{verdict}", flush=True)
            status |= figure > most
        if "shapes" in names:
            status |= not memory_shapes.report(binary)
    except (BenchmarkError, OSError, subprocess.SubprocessError) as error:
        print(f"bench-memory: {error}", file=sys.stderr)
        return 4
    return status


if __name__ == "__main__":
    sys.exit(main())

"""Compares the Redis-protocol sidecar with redis-server. Run it through scripts/bench-resp.sh.

Throughput is measured with 50 clients, 256-byte random values and 100,000 keys. Reads and small
unpipelined writes need a faster client than this one, and use redis-benchmark, which repeats one
value. All processes share this machine's cores. Agents encrypt their traffic; Redis does not.
"""

import argparse
import contextlib
import csv
import itertools
import json
import os
import random
import selectors
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
PYTHON = ROOT / "target/clients/venv/bin/python"
NODE_PACKAGES = ROOT / "target/clients/node"

HOST = "127.0.0.1"
CLIENTS = 50
PIPELINE = 50
VALUE_BYTES = 256
KEYS = 100_000
# Large values get fewer keys, so that the data set stays within this size.
DATA_BYTES_MAX = 100_000_000
REPLICAS = 4
BACKLOGS = (10, 100, 1000)
SMALL_LIST_ITEMS = 10
# This many random values exceed the 64 MiB of Weft's repair log.
LOG_FILLING_KEYS = 400_000
# The number of values that are compared on each replica after a round.
SAMPLED_KEYS = 1000
# --quick divides the numbers of requests and keys by this.
QUICK_DIVISOR = 50
TIMEOUT_S = 120
POLL_INTERVAL_S = 0.002

# Each client takes a port and a number of batches, and prints the seconds that they took. A batch
# alternates between writing a key and reading it.
PYTHON_CLIENT = f"""
import sys, time, redis
client, value = redis.Redis("{HOST}", int(sys.argv[1])), b"x" * {VALUE_BYTES}
client.ping()
start = time.perf_counter()
for batch in range(int(sys.argv[2])):
    pipeline = client.pipeline(transaction=False)
    for index in range({PIPELINE // 2}):
        key = f"client:{{batch % 1000}}:{{index}}"
        pipeline.set(key, value).get(key)
    assert pipeline.execute()[-1] == value
print(time.perf_counter() - start)
"""
NODE_CLIENT = f"""
import {{ createClient }} from "redis";
const client = await createClient({{ url: `redis://{HOST}:${{process.argv[1]}}` }}).connect();
const value = "x".repeat({VALUE_BYTES});
const start = performance.now();
for (let batch = 0; batch < Number(process.argv[2]); batch++) {{
  const replies = [];
  for (let index = 0; index < {PIPELINE // 2}; index++) {{
    const key = `client:${{batch % 1000}}:${{index}}`;
    replies.push(client.set(key, value), client.get(key));
  }}
  if ((await Promise.all(replies)).at(-1) !== value) throw new Error("wrong value");
}}
console.log((performance.now() - start) / 1000);
await client.close();
"""

Command = Sequence[bytes | str]


class BenchmarkError(Exception):
    """The benchmark could not run."""


class MissingDataError(BenchmarkError):
    """A replica does not have what was written."""


def say(message: str) -> None:
    print(f"bench-resp: {message}", file=sys.stderr)


def wait_until(condition: Callable[[], bool], failure: BenchmarkError) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise failure
        time.sleep(POLL_INTERVAL_S)


def output_of(command: Sequence[str | Path], cwd: Path = ROOT) -> str:
    """Runs a client to completion and returns its stdout."""
    result = subprocess.run(
        command, cwd=cwd, check=False, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    if result.returncode != 0:
        raise BenchmarkError(f"{command[0]} failed: {result.stderr}{result.stdout}")
    return result.stdout


def free_ports(count: int) -> list[int]:
    """Returns distinct loopback ports that are free for TCP and UDP."""
    ports: list[int] = []
    with contextlib.ExitStack() as probes:
        while len(ports) < count:
            tcp = probes.enter_context(socket.create_server((HOST, 0)))
            with socket.socket(type=socket.SOCK_DGRAM) as udp, contextlib.suppress(OSError):
                udp.bind(tcp.getsockname())
                ports.append(tcp.getsockname()[1])
    return ports


def key_name(index: int) -> str:
    """Returns the key that redis-benchmark uses for a random number."""
    return f"key:{index:012}"


def encode(commands: Sequence[Command]) -> bytes:
    parts = []
    for command in commands:
        parts.append(b"*%d\r\n" % len(command))
        for arg in command:
            data = arg.encode() if isinstance(arg, str) else arg
            parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(parts)


class Server:
    """A server process, and a RESP2 connection to it. Both end when `stack` is closed."""

    def __init__(self, stack: contextlib.ExitStack, command: list[str], port: int) -> None:
        self.command, self.port = command, port
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        env = {name: value for name, value in os.environ.items() if not name.startswith("WEFT_")}
        with (directory / "log").open("w") as log:
            self.process = stack.enter_context(
                subprocess.Popen(command, cwd=directory, env=env, stdout=log, stderr=log)
            )
        stack.callback(self.process.kill)

        def is_listening() -> bool:
            if self.process.poll() is not None:
                raise BenchmarkError(f"{command[0]} exited: {(directory / 'log').read_text()}")
            with socket.socket() as probe:
                return probe.connect_ex((HOST, port)) == 0

        wait_until(is_listening, BenchmarkError(f"{command[0]} does not listen on port {port}"))
        self.socket = stack.enter_context(socket.create_connection((HOST, port), TIMEOUT_S))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = stack.enter_context(self.socket.makefile("rb"))

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        self.socket.sendall(encode(commands))
        return [self._read_reply() for _ in commands]

    def call(self, *command: bytes | str) -> Any:
        return self.pipeline([command])[0]

    def _read_reply(self) -> Any:
        line = self.input.readline().rstrip()
        match line[:1], line[1:]:
            case b"+" | b":", text:
                return text
            case b"$", b"-1":
                return None
            case b"$", length:
                return self.input.read(int(length) + 2)[:-2]
            case b"*", length:
                return [self._read_reply() for _ in range(int(length))]
            case _:
                raise BenchmarkError(f"port {self.port} replied {line.decode()!r}")

    def info(self) -> dict[str, str]:
        lines = self.call("INFO").decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def resident_bytes(self) -> int:
        pages = Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")

    def used_bytes(self) -> int:
        """Returns `used_memory`, without the connection buffers that Redis includes."""
        info = self.info()
        if "weft_leader" in info:
            return int(info["used_memory"])
        buffers = self.call("CLIENT", "INFO").split(b"tot-mem=")[1].split()[0]
        return int(info["used_memory"]) - int(buffers)

    def cpu_seconds(self) -> float:
        # The clock that clock_getcpuclockid returns on Linux. /proc counts in steps of 10 ms.
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def fill(self, indexes: range) -> None:
        """Writes a random value to each key."""
        values = random.Random(indexes.start)
        for start in range(0, len(indexes), 1000):
            batch = indexes[start : start + 1000]
            self.pipeline([("SET", key_name(i), values.randbytes(VALUE_BYTES)) for i in batch])


# The servers that hold one data set. The first is the primary or the leader.
Group = list[Server]


def start_redis(program: str, stack: contextlib.ExitStack, count: int) -> Group:
    ports, group = free_ports(count), []
    for port in ports:
        command = [program, "--bind", HOST, "--port", str(port), "--save", ""]
        # By default, Redis disconnects a replica that lags, and waits before the first transfer.
        command += ["--client-output-buffer-limit", "replica 0 0 0"]
        command += ["--repl-diskless-sync-delay", "0"]
        if port != ports[0]:
            command += ["--replicaof", HOST, str(ports[0])]
        group.append(Server(stack, command, port))
    wait_until(
        lambda: all(replica.info()["master_link_status"] == "up" for replica in group[1:]),
        BenchmarkError("the Redis replicas did not connect"),
    )
    return group


def start_weft(
    binary: Path,
    stack: contextlib.ExitStack,
    count: int,
    flags: Sequence[str] = (),
    limit: str = "1GiB",
) -> Group:
    ports, group = free_ports(3 * count), []
    key_file = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "key"
    key_file.touch(0o600)
    key_file.write_text(os.urandom(32).hex())
    for index in range(count):
        port, mesh_port, http_port = ports[index::count]
        command = [
            str(binary),
            "agent",
            "--name",
            f"bench-{index}",
            "--http",
            f"{HOST}:{http_port}",
        ]
        command += ["--bind", f"{HOST}:{mesh_port}", "--key-file", str(key_file)]
        command += ["--resp", f"{HOST}:{port}", "--replicated-limit", limit, *flags]
        if index > 0:
            command += ["--seed", f"{HOST}:{ports[count]}"]
        group.append(Server(stack, command, port))

    def have_one_leader() -> bool:
        views = [agent.info() for agent in group]
        return (
            all(view["loading"] == "0" and view["weft_agents"] == str(count) for view in views)
            and len({view["weft_leader"] for view in views}) == 1
            and sum(view["weft_is_leader"] == "1" for view in views) == 1
        )

    wait_until(have_one_leader, BenchmarkError("the agents did not agree on a leader"))
    return sorted(group, key=lambda agent: agent.info()["weft_is_leader"] != "1")


def wait_for_replicas(group: Group) -> None:
    """Waits until every replica has the leader's last write and its number of keys."""
    marker = str(time.monotonic_ns()).encode()
    group[0].call("SET", "marker", marker)
    probe = [("GET", "marker"), ("DBSIZE",)]
    expected = group[0].pipeline(probe)
    wait_until(
        lambda: all(replica.pipeline(probe) == expected for replica in group[1:]),
        MissingDataError(f"a replica has not caught up after {TIMEOUT_S} s"),
    )


def check_replicas(group: Group, keys: int) -> None:
    sample = [key_name(index) for index in range(0, keys, max(1, keys // SAMPLED_KEYS))]
    # A pipeline of large values would exceed the output limit.
    expected, *copies = ([server.call("GET", key) for key in sample] for server in group)
    if not any(expected):
        raise MissingDataError("the leader has none of the written keys")
    if any(copy != expected for copy in copies):
        raise MissingDataError("a replica's values differ from the leader's")


def benchmark_seconds(server: Server, test: str, requests: int, pipeline: int, keys: int) -> float:
    command = ["redis-benchmark", "--csv", "-h", HOST, "-p", str(server.port), "-t", test]
    command += ["-c", str(CLIENTS), "-d", str(VALUE_BYTES), "-r", str(keys)]
    command += ["-n", str(requests), "-P", str(pipeline)]
    (row,) = csv.DictReader(output_of(command).splitlines())
    return requests / float(row["rps"])


def random_writes_seconds(
    server: Server, requests: int, pipeline: int, keys: int, size: int
) -> float:
    """Writes the keys in a shuffled cycle, each with its own random value."""
    rng = random.Random(size)
    commands = [("SET", key_name(i), rng.randbytes(size)) for i in rng.sample(range(keys), keys)]
    encoded = [encode(commands[start : start + pipeline]) for start in range(0, keys, pipeline)]
    return batches_seconds(server, encoded, requests // pipeline, pipeline)


def batches_seconds(
    server: Server, encoded: list[bytes], count: int, reply_lines: int, clients: int = CLIENTS
) -> float:
    """Sends `count` batches, cycling through `encoded`. No reply may be an error."""
    batches = itertools.islice(itertools.cycle(encoded), count)
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        for _ in range(clients):
            connection = stack.enter_context(socket.create_connection((HOST, server.port)))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            selector.register(connection, selectors.EVENT_READ, (connection, bytearray()))

        def send_next(connection: socket.socket) -> None:
            if batch := next(batches, None):
                connection.sendall(batch)
            else:
                selector.unregister(connection)

        start = time.perf_counter()
        for key in list(selector.get_map().values()):
            send_next(key.data[0])
        while selector.get_map():
            if not (events := selector.select(TIMEOUT_S)):
                raise BenchmarkError(f"port {server.port} has not replied for {TIMEOUT_S} s")
            for key, _ in events:
                connection, replies = key.data
                replies += (data := connection.recv(4096))
                if not data or replies.startswith(b"-") or b"\n-" in replies:
                    raise BenchmarkError(f"port {server.port} replied {data!r}")
                if replies.count(b"\n") == reply_lines:
                    replies.clear()
                    send_next(connection)
        return time.perf_counter() - start


# A measurement takes a group and the divisor of its workload, and returns one value for each row.
Measurement = Callable[[Group, int], list[float]]


def reads(group: Group, divisor: int, *, requests: int, pipeline: int) -> list[float]:
    requests, keys = requests // divisor, KEYS // divisor
    group[0].fill(range(keys))
    return [requests / benchmark_seconds(group[0], "get", requests, pipeline, keys)]


def writes(
    group: Group,
    divisor: int,
    *,
    requests: int,
    pipeline: int,
    size: int = VALUE_BYTES,
    is_forwarded: bool = False,
) -> list[float]:
    """Starts with no keys, and includes the time that the replicas take to catch up."""
    requests, keys = requests // divisor, min(KEYS, DATA_BYTES_MAX // size) // divisor
    group[0].call("FLUSHALL")
    wait_for_replicas(group)
    # Redis replicas refuse writes, so its clients always write to the primary.
    is_follower = group[-1].info().get("weft_is_leader") == "0"
    server = group[-1] if is_forwarded and is_follower else group[0]
    if (pipeline, size) == (1, VALUE_BYTES):
        seconds = benchmark_seconds(server, "set", requests, pipeline, keys)
    else:
        seconds = random_writes_seconds(server, requests, pipeline, keys, size)
    finished_at = time.perf_counter()
    wait_for_replicas(group)
    seconds += time.perf_counter() - finished_at
    check_replicas(group, keys)
    return [requests / seconds]


def stream_writes(group: Group, divisor: int) -> list[float]:
    """Adds random entries, in pipelines that each name one of 50 streams."""
    requests, rng = 500_000 // divisor, random.Random(1)
    group[0].call("FLUSHALL")
    batches = [
        encode([("XADD", name, "*", "field", rng.randbytes(VALUE_BYTES)) for _ in range(PIPELINE)])
        for name in [key_name(index) for index in range(CLIENTS)] * 10
    ]
    seconds = batches_seconds(group[0], batches, requests // PIPELINE, 2 * PIPELINE)
    if sum(int(group[0].call("XLEN", key_name(index))) for index in range(CLIENTS)) != requests:
        raise MissingDataError("the streams have not kept every entry")
    return [requests / seconds]


def queue(group: Group, divisor: int) -> list[float]:
    """Pushes and pops job IDs behind backlogs below, within and above the limits of packing."""
    requests, rates = 200_000 // divisor, []
    batch = encode([("RPUSH", "queue", "1000000"), ("LPOP", "queue")] * (PIPELINE // 2))
    for backlog in BACKLOGS:
        group[0].pipeline([("DEL", "queue"), ("RPUSH", "queue", *["1000000"] * backlog)])
        seconds = batches_seconds(group[0], [batch], requests // PIPELINE, 3 * PIPELINE // 2)
        wait_for_replicas(group)
        if int(group[-1].call("LLEN", "queue")) != backlog:
            raise MissingDataError("a replica's queue has the wrong length")
        rates.append(requests / seconds)
    return rates


def list_cpu(group: Group, divisor: int) -> list[float]:
    """Returns the server's CPU nanoseconds per command, for pushes that alternate with pops."""
    server, requests = group[0], 500_000 // divisor
    batch = encode([("RPUSH", "list", "1000000"), ("LPOP", "list")] * (PIPELINE // 2))
    server.pipeline([("DEL", "list"), ("RPUSH", "list", *["1000000"] * SMALL_LIST_ITEMS)])
    before = server.cpu_seconds()
    batches_seconds(server, [batch], requests // PIPELINE, 3 * PIPELINE // 2)
    if int(server.call("LLEN", "list")) != SMALL_LIST_ITEMS:
        raise MissingDataError("the list has the wrong length")
    return [(server.cpu_seconds() - before) * 1e9 / requests]


def watch_for_suspects(group: Group, is_done: Callable[[], bool]) -> None:
    """Fails unless every agent sees all as alive, which it checks ten times a second."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    commands = [server.command for server in group if "--http" in server.command]
    while not is_done():
        for address in (command[command.index("--http") + 1] for command in commands):
            with opener.open(f"http://{address}/v1/members", timeout=TIMEOUT_S) as response:
                if any(member["state"] != "alive" for member in json.load(response)["members"]):
                    raise BenchmarkError("a peer was suspected")
        time.sleep(0.1)


def paced_reads_us(server: Server, is_done: Callable[[], bool]) -> list[float]:
    """Reads every 2 ms. Each delay counts from when the read was due, so a stall hides none."""
    delays_us: list[float] = []
    due = time.perf_counter()
    while not is_done() or len(delays_us) < 2:
        time.sleep(max(0, due - time.perf_counter()))
        server.call("GET", "marker")
        delays_us.append((time.perf_counter() - due) * 1e6)
        due += 0.002
    return delays_us


def reads_beside_large_writes(group: Group, divisor: int) -> list[float]:
    """Reports the p99 of the server on which it is highest."""
    values = [random.randbytes(8 << 20) for _ in range(3)]
    batches = [encode([("SET", "large", value)]) for value in values]
    count = max(2, 60 // divisor)
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(batches_seconds, group[0], batches, count, 1, clients=1)
        watcher = pool.submit(watch_for_suspects, group, writer.done)
        delays = list(pool.map(partial(paced_reads_us, is_done=writer.done), group))
    wait_for_replicas(group)
    if group[-1].call("GET", "large") != values[(count - 1) % len(values)]:
        raise MissingDataError("a replica lacks the last large value")
    watcher.result()
    p99 = max(statistics.quantiles(each, n=100, method="inclusive")[98] for each in delays)
    return [count / writer.result(), p99]


def delay(group: Group, divisor: int) -> list[float]:
    """Measures from sending a SET to the leader until a replica has answered a GET with it."""
    delays_us = []
    for _ in range(5000 // divisor):
        value = random.randbytes(VALUE_BYTES)
        start = time.perf_counter()
        group[0].call("SET", "delay", value)
        while group[-1].call("GET", "delay") != value:
            if time.perf_counter() - start > TIMEOUT_S:
                raise MissingDataError(f"a write has not reached a replica after {TIMEOUT_S} s")
        delays_us.append((time.perf_counter() - start) * 1e6)
    percentiles = statistics.quantiles(delays_us, n=100, method="inclusive")
    return [percentiles[49], percentiles[98]]


def client(group: Group, divisor: int, *, command: list[str], cwd: Path) -> list[float]:
    batches = 2000 // divisor
    seconds = float(output_of([*command, str(group[0].port), str(batches)], cwd))
    return [batches * PIPELINE / seconds]


def memory(group: Group, divisor: int) -> list[float]:
    """Measures how resident memory grows while the number of keys doubles.

    The first half fills the repair log. Doubling includes exactly one growth of each hash table.
    """
    server, keys = group[0], LOG_FILLING_KEYS // divisor
    server.fill(range(keys))
    before = server.resident_bytes()
    server.fill(range(keys, 2 * keys))
    if int(server.call("DBSIZE")) != 2 * keys:
        raise MissingDataError("the server has not kept every key")
    return [(server.resident_bytes() - before) / keys]


@dataclass(frozen=True)
class Scenario:
    labels: list[str]
    measure: Measurement
    replicas: int = 0
    # Bounds on the ratio of Weft to Redis.
    at_least: float | None = None
    at_most: float | None = None
    # Whether each round needs new processes.
    restarts: bool = False


SCENARIOS = {
    "get": Scenario(["GET/s, pipelined"], partial(reads, requests=1_000_000, pipeline=PIPELINE)),
    "set": Scenario(["SET/s, pipelined"], partial(writes, requests=1_000_000, pipeline=PIPELINE)),
    "set-replicated": Scenario(
        ["SET/s, pipelined, four replicas"],
        partial(writes, requests=500_000, pipeline=PIPELINE),
        REPLICAS,
    ),
    "set-10kb": Scenario(
        ["SET/s of 10 kB, unpipelined, one replica"],
        partial(writes, requests=20_000, pipeline=1, size=10_000),
        replicas=1,
    ),
    "set-1mb": Scenario(
        ["SET/s of 1 MB, unpipelined, one replica"],
        partial(writes, requests=300, pipeline=1, size=1_000_000),
        replicas=1,
    ),
    "set-8mib": Scenario(
        ["SET/s of 8 MiB, one client, one replica", "µs per read during 8 MiB writes, p99"],
        reads_beside_large_writes,
        replicas=1,
    ),
    "xadd": Scenario(["XADD/s, pipelined"], stream_writes, at_least=0.7),
    "queue": Scenario(
        [f"RPUSH and LPOP/s, {backlog:,} queued, one replica" for backlog in BACKLOGS],
        queue,
        replicas=1,
    ),
    "list-cpu": Scenario(
        [f"CPU ns per RPUSH or LPOP, {SMALL_LIST_ITEMS} queued"], list_cpu, at_most=1.7
    ),
    "get-unpipelined": Scenario(
        ["GET/s, unpipelined"], partial(reads, requests=150_000, pipeline=1), at_least=0.95
    ),
    "set-unpipelined": Scenario(
        ["SET/s, unpipelined"], partial(writes, requests=150_000, pipeline=1), at_least=0.75
    ),
    "forwarded": Scenario(
        ["SET/s through a follower, pipelined, one replica"],
        partial(writes, requests=300_000, pipeline=PIPELINE, is_forwarded=True),
        replicas=1,
    ),
    "forwarded-unpipelined": Scenario(
        ["SET/s through a follower, unpipelined, one replica"],
        partial(writes, requests=50_000, pipeline=1, is_forwarded=True),
        replicas=1,
    ),
    "delay": Scenario(
        ["µs until a replica reads a write, p50", "µs until a replica reads a write, p99"],
        delay,
        replicas=1,
    ),
    "python": Scenario(
        ["SET and GET/s, redis-py, pipelined"],
        partial(client, command=[str(PYTHON), "-c", PYTHON_CLIENT], cwd=ROOT),
    ),
    "node": Scenario(
        ["SET and GET/s, node-redis, pipelined"],
        partial(
            client, command=["node", "--input-type=module", "-e", NODE_CLIENT], cwd=NODE_PACKAGES
        ),
    ),
    "memory": Scenario(["resident bytes per string key"], memory, at_most=1.25, restarts=True),
}


@dataclass(frozen=True)
class Row:
    label: str
    weft: float
    redis: float
    ratio: float
    # The median of the rounds' ratios, whereas `ratio` divides the two medians.
    paired_ratio: float
    target: str
    is_met: bool | None
    weft_rounds: Sequence[float]
    redis_rounds: Sequence[float]


def summarize(scenario: Scenario, label: str, weft: Sequence[float], redis: Sequence[float]) -> Row:
    medians = statistics.median(weft), statistics.median(redis)
    ratio = medians[0] / medians[1]
    target, is_met = "", None
    if scenario.at_least is not None:
        target, is_met = f">= {scenario.at_least}", ratio >= scenario.at_least
    elif scenario.at_most is not None:
        target, is_met = f"<= {scenario.at_most}", ratio <= scenario.at_most
    paired = statistics.median(a / b for a, b in zip(weft, redis, strict=True))
    return Row(label, *medians, ratio, paired, target, is_met, weft, redis)


def run(scenario: Scenario, binary: Path, server: str, rounds: int, divisor: int) -> Iterator[Row]:
    results: list[list[list[float]]] = [[], []]
    with contextlib.ExitStack() as stack:
        groups: list[Group] = []
        for number in range(rounds):
            if not groups or scenario.restarts:
                stack.close()
                count = 1 + scenario.replicas
                groups = [start_weft(binary, stack, count), start_redis(server, stack, count)]
            # The systems take turns to go first, so that drift favours neither.
            for system in (number % 2, 1 - number % 2):
                results[system].append(scenario.measure(groups[system], divisor))
    for index, label in enumerate(scenario.labels):
        weft, redis = ([values[index] for values in system] for system in results)
        yield summarize(scenario, label, weft, redis)


def agent_binary() -> Path:
    if binary := os.environ.get("WEFT_BINARY"):
        return Path(shutil.which(binary) or binary).resolve()
    command = ["cargo", "build", "--release", "--package", "weft-agent", "--bin", "weft"]
    command += ["--message-format", "json-render-diagnostics"]
    build = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True)
    messages = map(json.loads, build.stdout.splitlines())
    return next(Path(message["executable"]) for message in messages if message.get("executable"))


def is_installed(name: str) -> bool:
    if name == "node":
        return (NODE_PACKAGES / "node_modules/redis").exists() and bool(shutil.which("node"))
    return name != "python" or PYTHON.exists()


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench-resp.sh", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run one round with fewer requests")
    parser.add_argument("--rounds", type=int, help="number of rounds (default: 5)")
    parser.add_argument(
        "--only",
        type=lambda names: names.split(","),
        default=list(SCENARIOS),
        metavar="NAMES",
        help=f"comma-separated measurements to run, of: {', '.join(SCENARIOS)}",
    )
    parser.add_argument(
        "--skip",
        type=lambda names: names.split(","),
        default=[],
        metavar="NAMES",
        help="comma-separated measurements to omit",
    )
    parser.add_argument(
        "--server",
        default="redis-server",
        type=lambda name: str(Path(shutil.which(name) or name).absolute()),
        metavar="PROGRAM",
        help="the server to compare with, such as valkey-server (default: redis-server)",
    )
    parser.add_argument("--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    if options.rounds is None:
        options.rounds = 1 if options.quick else 5
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if unknown := [name for name in options.only + options.skip if name not in SCENARIOS]:
        parser.error(f"unknown measurement {unknown[0]!r}; choose from {', '.join(SCENARIOS)}")
    options.only = [name for name in options.only if name not in options.skip]
    return options


def print_table(rows: list[Row]) -> None:
    print(f"{'':<52}{'Weft':>11}{'Redis':>11}{'Ratio':>7}{'Paired':>7}{'Rounds':>14}  Target")
    for row in rows:
        verdict = {True: "met", False: "NOT MET", None: ""}[row.is_met]
        figures = f"{row.weft:>11,.0f}{row.redis:>11,.0f}{row.ratio:>7.2f}{row.paired_ratio:>7.2f}"
        ratios = [a / b for a, b in zip(row.weft_rounds, row.redis_rounds, strict=True)]
        figures += f"{min(ratios):>6.2f} to {max(ratios):.2f}"
        print(f"{row.label:<52}{figures}  {row.target:<8}{verdict}".rstrip())


def main() -> int:
    options = parse_arguments()
    # Exiting through an exception stops the servers.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    if options.quick:
        say("--quick is a smoke test: its runs are too short to judge the targets")
    rows: list[Row] = []
    status = 0
    try:
        binary = agent_binary()
        for name in options.only:
            if not is_installed(name):
                say(f"skipping {name}: run scripts/test-clients.sh install")
                continue
            say(f"measuring {name}")
            divisor = QUICK_DIVISOR if options.quick else 1
            rows += run(SCENARIOS[name], binary, options.server, options.rounds, divisor)
    except (BenchmarkError, OSError, subprocess.SubprocessError) as error:
        say(str(error))
        status = 1 if isinstance(error, MissingDataError) else 4
    if options.output == "json":
        report = {"version": 1, "quick": options.quick, "rows": [asdict(row) for row in rows]}
        print(json.dumps(report, indent=2))
    elif rows:
        print_table(rows)
    return status


if __name__ == "__main__":
    sys.exit(main())

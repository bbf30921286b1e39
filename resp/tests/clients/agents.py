"""Starts `weft agent` processes for the tests, and waits for conditions."""

import contextlib
import itertools
import os
import socket
import subprocess
import time
from pathlib import Path

import redis

ROOT = Path(__file__).resolve().parents[3]
WEFT = ROOT / "target/debug/weft"
# scripts/test-clients.sh copies the JavaScript sources here, next to their dependencies.
NODE_SOURCES = ROOT / "target/clients/node"
# Only a failing test waits this long, so the limit allows for a very busy machine.
TIMEOUT_S = 60
POLL_INTERVAL_S = 0.01
# The range and the locks are those of the Rust tests (tests/support), which run concurrently.
PORTS = range(24_000, 32_000)

_port_locks = []


def eventually(read, expected=True, timeout_s=TIMEOUT_S):
    """Calls `read` until it returns `expected`."""
    deadline = time.monotonic() + timeout_s
    while (actual := read()) != expected:
        assert time.monotonic() < deadline, f"expected {expected!r}, but last saw {actual!r}"
        time.sleep(POLL_INTERVAL_S)


def reserve_port():
    """Returns a loopback port that is free for TCP and UDP, and reserved until exit."""
    for port in PORTS:
        lock = socket.socket(type=socket.SOCK_DGRAM)
        try:
            lock.bind(("127.0.0.1", port - len(PORTS)))
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(type=kind) as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError:
            lock.close()
        else:
            _port_locks.append(lock)
            return port
    raise RuntimeError(f"no free port in {PORTS}")


@contextlib.contextmanager
def running(command, **options):
    """Runs a process for the duration of the block."""
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def output_of(command, **options):
    """Runs a command that must succeed, and returns its stdout and stderr."""
    result = subprocess.run(
        command,
        check=False,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=3 * TIMEOUT_S,
        **options,
    )
    assert result.returncode == 0, result.stdout
    return result.stdout


class Agent:
    """An agent that serves the Redis protocol on a loopback port and on a Unix socket."""

    def __init__(self, name, directory, prefix=()):
        self.name = name
        self.process = None
        # Runs a command on the agent's host, if that is a network namespace.
        self.prefix = list(prefix)
        self.port = reserve_port()
        self.url = f"redis://127.0.0.1:{self.port}"
        self.socket = str(directory / f"{name}.sock")
        # A Unix socket is reachable from any network namespace.
        self.control = redis.Redis(
            unix_socket_path=self.socket, decode_responses=True, socket_timeout=TIMEOUT_S
        )

    @contextlib.contextmanager
    def run(self, *flags):
        """Runs the agent for the duration of the block, which starts once it listens."""
        command = [*self.prefix, WEFT, "agent", "--name", self.name, "--http", "off", *flags]
        command += ["--resp", f"127.0.0.1:{self.port}", "--resp", f"unix:{self.socket}"]
        env = {name: value for name, value in os.environ.items() if not name.startswith("WEFT_")}
        with running(command, env=env) as process, self.control:
            eventually(lambda: process.poll() is not None or self._is_listening())
            assert process.poll() is None, f"agent {self.name} did not start"
            self.process = process
            yield
            assert not self.process or process.poll() is None, f"agent {self.name} exited"

    def shut_down(self):
        """Stops the agent as a deployment does."""
        self.process.terminate()
        assert self.process.wait(TIMEOUT_S) == 0
        self.process = None

    def _is_listening(self):
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(self.socket) == 0

    def client(self, **options):
        """Returns a redis-py client that connects over TCP."""
        return redis.Redis("127.0.0.1", self.port, socket_timeout=TIMEOUT_S, **options)

    def lookups(self):
        """Returns the number of reads that have reached this agent and found their key."""
        return self.control.info("stats")["keyspace_hits"]


@contextlib.contextmanager
def run_mesh(agents, addresses, *flags):
    """Runs two agents with the given mesh addresses, and yields the leader and the follower."""

    def have_one_leader():
        views = [agent.control.info() for agent in agents]
        return (
            all(not view["loading"] and view["weft_agents"] == len(agents) for view in views)
            and len({view["weft_leader"] for view in views}) == 1
            and sum(view["weft_is_leader"] for view in views) == 1
        )

    with contextlib.ExitStack() as stack:
        for agent, (bind, seed) in zip(agents, itertools.permutations(addresses), strict=True):
            stack.enter_context(agent.run("--bind", bind, "--seed", seed, *flags))
        eventually(have_one_leader)
        yield sorted(agents, key=lambda agent: -agent.control.info()["weft_is_leader"])

"""The client-side caches of redis-py and node-redis under packet loss and a partition.

A counter is written through one agent and read through caching clients on the other. A read is too
old if its value was overwritten more than the bound before the read began. A slow machine cannot
cause that: the age runs from after the write's reply to before the read's request, and the reader's
agent gets to run in between.
"""

import contextlib
import json
import subprocess
import sys
import time
from pathlib import Path

import pytest
import redis

from agents import NODE_SOURCES, Agent, eventually, run_mesh, running
from network import Network

pytestmark = pytest.mark.netns

BOUND_S = 2
# Allows for the granularity of the agent's timers.
MARGIN_S = 1
READERS = {
    "redis-py": [sys.executable, Path(__file__).with_name("cached_reader.py")],
    "node-redis": ["node", NODE_SOURCES / "cached-reader.js"],
}
REFUSED = "refused"


class Counter:
    def __init__(self, writer, reader, clients):
        self.writer = writer
        self.reader = reader
        self.clients = clients
        self.value = 0
        self.overwritten_at = {}
        self._write()
        # From here on, a missing key is a failure.
        eventually(self._read_clients, [0] * len(clients))

    def increment(self):
        self.value += 1
        self._write()
        self.overwritten_at[self.value - 1] = time.monotonic()

    def _write(self):
        def is_acknowledged():
            # Writes time out if a busy machine causes a change of leader.
            with contextlib.suppress(redis.ResponseError):
                return self.writer.control.set("counter", self.value)

        eventually(is_acknowledged)

    def read(self):
        """Returns what each client reads, after checking it against the bound."""
        began = time.monotonic()
        # An agent that gets no CPU time cannot send invalidations. After two round trips it has
        # completed a pass of its event loop that started after `began`.
        self.reader.control.ping()
        self.reader.control.ping()
        values = self._read_clients()
        for name, value in zip(self.clients, values, strict=True):
            assert value is not None, f"{name} lost the key"
            age = began - self.overwritten_at.get(value, began)
            assert age <= BOUND_S + MARGIN_S, f"{name} read {value}, overwritten {age:.1f} s ago"
        return values

    def _read_clients(self):
        values = []
        for client in self.clients.values():
            print("counter", file=client.stdin, flush=True)
            result = json.loads(client.stdout.readline())
            if "error" in result:
                assert result["error"].startswith("STALE"), result
                values.append(REFUSED)
            else:
                values.append(result["value"] and int(result["value"]))
        return values

    def wait_until_cached(self):
        """Waits until every client reads the current value without asking its agent."""

        def is_cached():
            before = self.reader.lookups()
            return set(self.read()) == {self.value} and self.reader.lookups() == before

        eventually(is_cached)

    def is_refused_unprompted(self):
        """Reads without the round trips of `read`, so cache hits send nothing to the agent."""
        return set(self._read_clients()) == {REFUSED}


@pytest.fixture(scope="module")
def network():
    with Network().create() as network:
        yield network


@pytest.fixture(scope="module")
def counter(network, tmp_path_factory):
    directory = tmp_path_factory.mktemp("netns")
    agents = [Agent(name, directory, on) for name, on in zip("ab", network.prefixes, strict=True)]
    addresses = [f"{address}:7946" for address in network.addresses]
    flags = ["--insecure", "--horizon", "strict", "--resp-max-staleness", f"{BOUND_S}s"]
    with run_mesh(agents, addresses, *flags) as (writer, reader), contextlib.ExitStack() as stack:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        clients = {
            name: stack.enter_context(running([*reader.prefix, *command, reader.url], **pipes))
            for name, command in READERS.items()
        }
        yield Counter(writer, reader, clients)


def test_caches_follow_writes_under_packet_loss(network, counter):
    with network.loss(0.2):
        # The chance that none of 40 writes loses its first packet is 0.01 %.
        for _ in range(40):
            counter.increment()
            counter.wait_until_cached()
        eventually(lambda: network.dropped_packets() > 0)


def test_partition_refuses_reads_beyond_the_bound_until_healed(network, counter):
    counter.wait_until_cached()
    with network.partition():
        counter.increment()
        eventually(lambda: set(counter.read()), {REFUSED})
        # Reads must not resume when the isolated agent makes itself the leader.
        eventually(
            lambda: (set(counter.read()), counter.reader.control.info()["weft_is_leader"]),
            ({REFUSED}, 1),
        )
        assert set(counter.read()) == {REFUSED}
    counter.wait_until_cached()


def test_partition_flushes_caches_of_an_idle_agent(network, counter):
    counter.wait_until_cached()
    with network.partition():
        eventually(counter.is_refused_unprompted)
    counter.wait_until_cached()

"""The changes that every platform goes through under load, and what must hold during them."""

import json
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection
from typing import Any

from load import (
    SERVICES,
    STALE_S_MAX,
    History,
    Load,
    Operation,
    clock,
    connect,
    hit_ratio,
    operate,
    request,
    staleness,
)
from sandbox import LOGS, CheckError, attempt, run, wait_until

PROGRAMS = (*SERVICES, "agent")
REPLICAS = 3
PROCESSES = {"rust": 1, "python": 2, "node": 1}
HIT_RATIO_MIN = 0.9
# From when the replicas run: a cached DNS answer lasts 30 s, and may just have been renewed.
MEET_S_MAX = 90.0
# From when the peers have met. A crash would be reported for much longer.
CLEAN_S_MAX = 20.0


class Platform(ABC):
    """Runs the example. A method that changes the replicas returns once the change is complete."""

    #: Whether a load balancer hides graceful changes, so that no request may fail.
    has_load_balancer = False
    services: tuple[str, ...] = SERVICES

    @abstractmethod
    def start(self, number: int) -> str:
        """Starts all services and the agent at once. Returns a note on the circumstances."""

    @abstractmethod
    def stop(self) -> None:
        """Stops and removes all services and the agent."""

    @abstractmethod
    def scale(self, replicas: int) -> None:
        """Resizes all services."""

    @abstractmethod
    def roll(self, *programs: str) -> None:
        """Replaces the replicas of these programs, each after its successor is ready."""

    @abstractmethod
    def replace_all(self, load: Load) -> None:
        """Replaces the replicas of all services and the agent at once."""

    @abstractmethod
    def replicas(self, service: str) -> list[str]:
        """Returns the address of each replica."""

    def targets(self, service: str) -> list[str]:
        """Returns the addresses that clients use. Must be fast."""
        return self.replicas(service)

    def is_seed_live(self) -> bool:
        """Returns whether the seed leads to a member.

        Until it does, peers in their first minute keep cached values for under a second.
        """
        return True

    @abstractmethod
    def weft(self) -> tuple[object, ...]:
        """Returns the command that runs `weft` beside the agent."""

    @abstractmethod
    def psql(self) -> tuple[object, ...]:
        """Returns the command that runs `psql` beside the database, with its standard input."""

    @abstractmethod
    def keep_logs(self) -> None:
        """Makes the logs of the current replicas outlast them."""


def is_healthy(report: Any) -> bool:
    if "status" in report:
        return bool(report["status"] == "healthy")
    # Python has no verdict, so every finding counts, except the one about the host's `rmem_max`.
    findings = [it for it in report["findings"] if not it.startswith("the socket receive buffer")]
    return report["caching"] and not findings


class Scenario:
    def __init__(self, platform: Platform) -> None:
        self.platform = platform
        self.load = Load(platform.services, platform.targets)
        self.total = History()
        self.failures: list[str] = []
        self.size = REPLICAS

    def run(self, cold_starts: int) -> None:
        platform = self.platform
        for number in range(1, cold_starts + 1):
            if number > 1:
                platform.stop()
            with self.step(f"cold start {number}") as notes:
                notes.append(platform.start(number))
        self.check_invalidation()
        with self.step("rolling update", is_seamless=True):
            platform.roll(*platform.services)
        with self.step("rolling update of the agent", is_seamless=True):
            platform.roll("agent")
        for self.size in (5, 1, REPLICAS):
            with self.step(f"scaling to {self.size}", is_seamless=True):
                platform.scale(self.size)
        with self.step("replacing all at once"):
            platform.replace_all(self.load)
        self.load.stop()
        try:
            self.check_shutdown()
        finally:
            platform.keep_logs()
        print(f"in total: {self.describe(self.total)}")
        if self.failures:
            raise CheckError("\n".join(["these checks failed:", *self.failures]))

    def fail(self, message: str) -> None:
        print(f"FAILED {message}")
        self.failures.append(message)

    @contextmanager
    def step(self, name: str, is_seamless: bool = False) -> Iterator[list[str]]:
        """Checks the requests from the end of the previous step until the mesh has settled."""
        began, notes = time.monotonic(), [f"at {clock(time.monotonic())[:8]}"]
        try:
            yield notes
            wait_until("the peers to meet", self.have_met, MEET_S_MAX, every=0.5)
            notes.append(f"met after {time.monotonic() - began:.0f} s")
            wait_until("DNS to list a member", self.platform.is_seed_live, MEET_S_MAX, every=0.5)
            # Every item is written again, and stays so for longer than the limit.
            self.load.wait_for(writes=4)
            ratios = self.load.measure_hits(self.size * max(PROCESSES.values()))
            notes.append("then hits " + " and ".join(f"{it:.1%}" for it in ratios.values()))
            if min(ratios.values()) <= HIT_RATIO_MIN:
                self.fail(f"{name}: the hit ratios are {ratios}")
            self.check_health(name)
        finally:
            self.platform.keep_logs()
            history = self.load.take()
            self.total.reads += history.reads
            self.total.writes += history.writes
            print(f"{name} ({', '.join(filter(None, notes))}): {self.describe(history)}")
            self.check_requests(name, history, is_seamless)

    def describe(self, history: History) -> str:
        ages = [age for age, _ in staleness(history.reads, self.total.writes)]
        services = self.platform.services
        ratios = " and ".join(f"{hit_ratio(history.reads, it):.0%}" for it in services)
        return (
            f"{len(history.writes)} writes, {len(ages)} reads, {ratios} hits, "
            f"stalest {max(ages, default=0):.3f} s"
        )

    def check_requests(self, name: str, history: History, is_seamless: bool) -> None:
        ages = staleness(history.reads, self.total.writes)
        notable = [(it, "write") for it in history.writes] + [
            (it, f"read, {age:.3f} s stale") for age, it in ages if age or it.ended - it.began > 1
        ]
        lines = [
            f"{clock(it.began)} +{it.ended - it.began:.3f} {it.process} {it.item}={it.likes} {kind}"
            for it, kind in notable
        ]
        with (LOGS / "requests.log").open("a") as log:
            log.writelines(f"{line}\n" for line in sorted(lines + history.unanswered))
        if stale := [(age, read) for age, read in ages if age > STALE_S_MAX]:
            age, read = max(stale, key=lambda pair: pair[0])
            self.fail(f"{name}: {len(stale)} stale reads, up to {age:.2f} s on {read.process}")
        if history.errors:
            self.fail(f"{name}: {len(history.errors)} errors, such as {history.errors[0]}")
        if is_seamless and self.platform.has_load_balancer and history.unanswered:
            count, first = len(history.unanswered), history.unanswered[0]
            self.fail(f"{name}: {count} requests got no response, such as {first}")

    def connections(self) -> Iterator[tuple[str, HTTPConnection]]:
        """Yields a connection to each process of all services."""
        for service in self.platform.services:
            addresses = self.platform.replicas(service)
            if len(addresses) != self.size:
                raise CheckError(f"{service} has the replicas {addresses}, instead of {self.size}")
            for address in addresses:
                # A worker that has accepted a connection waits for its request, so using the last
                # one first gives each to another worker.
                opened = [connect(address) for _ in range(PROCESSES[service])]
                yield from ((service, connection) for connection in reversed(opened))

    def process_count(self) -> int:
        return self.size * sum(PROCESSES[it] for it in self.platform.services)

    def health(self) -> list[Any]:
        reports = [request(it, "GET", "/health") for _, it in self.connections()]
        if len({report["process"] for report in reports}) != self.process_count():
            raise CheckError(f"not every process has responded: {reports}")
        return reports

    def have_met(self) -> bool:
        reports = self.health()
        for report in reports:
            members = sorted(report["members"])
            if len(members) != len(reports) + 1 or members != sorted(reports[0]["members"]):
                raise CheckError(f"{report}, instead of {len(reports) + 1} common members")
        return True

    def members(self, *states: str) -> list[str]:
        """Returns the members that the agent sees in one of these states."""
        listed = json.loads(run(*self.platform.weft(), "members", "--output", "json"))
        return [member["name"] for member in listed["members"] if member["state"] in states]

    def check_health(self, name: str) -> None:
        def is_clean() -> bool:
            for report in self.health():
                if not is_healthy(report):
                    raise CheckError(str(report))
            return bool(run(*self.platform.weft(), "doctor", "--strict"))

        try:
            wait_until("clean health", is_clean, CLEAN_S_MAX, every=1)
        except CheckError as error:
            self.fail(f"{name}: {error}")
        if crashed := self.members("down"):
            self.fail(f"{name}: {crashed} did not leave")

    def read_everywhere(self, item: str) -> list[Operation]:
        reads = [operate(it, service, "GET", item) for service, it in self.connections()]
        if len({read.process for read in reads}) != self.process_count():
            raise CheckError(f"not every process has responded: {reads}")
        return reads

    def check_invalidation(self) -> None:
        """Changes a row behind Weft's back. The checker must notice, and the agent repair it."""
        item = "bypassed"
        wait_until("cached values", lambda: all(it.is_hit for it in self.read_everywhere(item)), 20)
        run(*self.platform.psql(), stdin=f"INSERT INTO likes VALUES ('{item}', 1)")
        write = Operation("psql", "psql", item, 1, time.monotonic(), time.monotonic())

        def all_are_stale() -> bool:
            ages = staleness(self.read_everywhere(item), [write])
            return all(age > STALE_S_MAX for age, _ in ages)

        wait_until("the checker to find every process stale", all_are_stale, 20)

        done = attempt(*self.platform.weft(), "invalidate", "--namespace", "likes", item)
        if done.returncode or done.stderr:
            self.fail(f"`weft invalidate` exited with {done.returncode}: {done.stderr}")
        write = Operation("agent", "agent", item, 1, time.monotonic(), time.monotonic())
        ages: list[float] = []

        def all_are_fresh() -> bool:
            reads = self.read_everywhere(item)
            ages.extend(age for age, _ in staleness(reads, [write]))
            return all(read.likes == 1 for read in reads)

        wait_until("`weft invalidate` to reach every process", all_are_fresh, 20, every=0.05)
        if max(ages) > STALE_S_MAX:
            self.fail(f"a read was stale {max(ages):.2f} s after `weft invalidate`")
        print("a write that bypasses Weft is stale everywhere, until `weft invalidate` repairs it")

    def check_shutdown(self) -> None:
        """Stops all services while a write of each waits for a lock."""
        platform, count = self.platform, len(self.platform.services)
        command = [str(argument) for argument in platform.psql()]
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL}

        def has_locks(condition: str, count: int) -> bool:
            query = f"SELECT count(*) FROM pg_locks WHERE relation = 'likes'::regclass {condition}"
            return int(run(*platform.psql(), "--tuples-only", stdin=query)) == count

        with ThreadPoolExecutor() as pool, subprocess.Popen(command, text=True, **pipes) as session:
            print("BEGIN; LOCK likes IN SHARE MODE;", file=session.stdin, flush=True)
            wait_until("the lock", lambda: has_locks("AND granted AND mode = 'ShareLock'", 1))
            writes = [
                pool.submit(operate, connect(platform.replicas(it)[0]), it, "POST", "last")
                for it in self.platform.services
            ]
            wait_until("blocked writes", lambda: has_locks("AND NOT granted", count), 20)
            stopping = pool.submit(platform.scale, 0)
            # The agent, and the processes that have a request.
            busy = count + 1
            wait_until("idle peers to leave", lambda: len(self.members("alive")) == busy, 20, 0.5)
        stopping.result()
        if sorted(write.result().likes for write in writes) != list(range(1, count + 1)):
            self.fail("the writes in flight were not completed")
        wait_until("all to leave", lambda: len(self.members("alive", "suspect")) == 1, 20)
        if crashed := self.members("down"):
            self.fail(f"shutdown: {crashed} did not leave")
        print("on SIGTERM, all services finish their requests and then leave")

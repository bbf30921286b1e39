"""Redis clients in pods, which read and increment counters, and the checker of their history."""

import itertools
import socket
import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from kubernetes import resolve
from load import (
    ATTEMPT_S_MAX,
    ATTEMPTS_MAX,
    ITEMS,
    RESPONSE_S_MAX,
    History,
    Operation,
    clock,
    staleness,
)
from sandbox import LOGS, CheckError, join_network, wait_until

# Coprime with the number of items, so that each is written in turn.
READS_PER_WRITE = 3
REQUEST_EVERY_S = 0.05


class Connection:
    """Sends commands whose replies are integers or single lines."""

    def __init__(self, address: str, port: int) -> None:
        self._socket = socket.create_connection((address, port), ATTEMPT_S_MAX)
        self._socket.settimeout(RESPONSE_S_MAX)
        self._replies = self._socket.makefile(newline="\r\n")

    def call(self, command: str) -> str:
        self._socket.sendall(f"{command}\r\n".encode())
        line = self._replies.readline().strip()
        if not line or line.startswith("-"):
            raise ConnectionError(line or "the agent has closed the connection")
        if line.startswith("$"):
            return "" if line == "$-1" else self._replies.readline().strip()
        return line[1:]


@dataclass
class Record(History):
    """The requests of one scenario, which has its own counters."""

    name: str = ""
    #: The longest time in which a client has completed no request.
    pause_s_max: float = 0.0
    #: The clients whose attempts have failed `ATTEMPTS_MAX` times in a row.
    outages: set[str] = field(default_factory=set)

    def problems(self, stale_s_max: float, is_seamless: bool) -> list[str]:
        found = list(self.errors)
        # After the loss of an increment, a later one returns the same value or a lower one.
        counts = Counter((it.item, it.likes) for it in self.writes)
        ages = staleness(self.writes, self.writes)
        if lost := [it for age, it in ages if age or counts[it.item, it.likes] > 1]:
            found.append(f"acknowledged writes were lost, as {lost[-1]} shows")
        ages = staleness(self.reads, self.writes)
        if stale := [it for age, it in ages if age > stale_s_max]:
            found.append(f"{len(stale)} reads were stale, such as {stale[0]}")
        if is_seamless and self.outages:
            found.append(f"{sorted(self.outages)} failed {ATTEMPTS_MAX} attempts in a row")
        return found

    def report(self) -> str:
        """Logs the notable requests, and returns a summary."""
        ages = staleness(self.reads, self.writes)
        lines = self.unanswered + [
            f"{clock(it.began)} +{it.ended - it.began:.3f} {it.process} {it.item}={it.likes} "
            f"{age:.3f} s stale"
            for age, it in ages + staleness(self.writes, self.writes)
            if age or it.ended - it.began > 1
        ]
        with (LOGS / "requests.log").open("a") as log:
            log.writelines(f"{line}\n" for line in sorted(lines))
        return (
            f"{len(self.writes)} writes, {len(self.reads)} reads, {len(self.unanswered)} failed, "
            f"stalest {max((age for age, _ in ages), default=0):.3f} s, "
            f"longest pause {self.pause_s_max:.1f} s"
        )


class RedisLoad:
    """Runs a client in the network of each container with a `REDIS_URL`, while that runs."""

    def __init__(self) -> None:
        self.record = Record()
        self._clients: dict[Path, str] = {}
        threading.Thread(target=self._discover, daemon=True).start()

    def wait_for_clients(self, count: int) -> None:
        """Waits until exactly that many clients run, and each has written every counter again."""
        writes, mark = self.record.writes, len(self.record.writes)

        def are_served() -> bool:
            pods = list(self._clients.values())
            done = {(it.process, it.item) for it in writes[mark:]}
            if waiting := {pod for pod in pods for item in ITEMS if (pod, item) not in done}:
                raise CheckError(f"{waiting} are not served: {self.record.unanswered[-1:]}")
            return len(pods) == count

        wait_until(f"{count} clients", are_served, 90)

    def _discover(self) -> None:
        while True:
            for process in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    if process in self._clients or (process / "comm").read_text() != "sh\n":
                        continue
                    variables = (process / "environ").read_text().split("\0")
                    environment = dict(it.split("=", 1) for it in variables if "=" in it)
                    if url := environment.get("REDIS_URL"):
                        self._start(process, environment["HOSTNAME"], url)
            time.sleep(0.5)

    def _start(self, process: Path, pod: str, url: str) -> None:
        host = str(urlsplit(url).hostname)
        for address in resolve(host) or resolve(f"{host}.svc.cluster.local."):
            self._clients[process] = pod
            threading.Thread(target=self._run, args=[process, url, address], daemon=True).start()

    def _run(self, process: Path, url: str, address: str) -> None:
        pod, connection, failures = self._clients[process], None, 0
        steps = zip(itertools.cycle(ITEMS), itertools.cycle(["GET"] * READS_PER_WRITE + ["INCR"]))
        with suppress(FileNotFoundError):
            join_network(process)
        served_at = time.monotonic()
        for item, command in steps:
            record, began = self.record, time.monotonic()
            try:
                connection = connection or connect(url, address)
                value = int(connection.call(f"{command} {record.name}:{item}") or 0)
            except OSError as error:
                if not process.exists():
                    break
                record.unanswered.append(f"{clock(began)} {pod}: {command}: {error}")
                if connection and isinstance(error, TimeoutError):
                    record.errors.append(f"{pod} got no reply to {command}")
                connection, failures = None, failures + 1
                record.pause_s_max = max(record.pause_s_max, time.monotonic() - served_at)
                if failures >= ATTEMPTS_MAX:
                    record.outages.add(pod)
                if failures > 1:
                    time.sleep(max(0, began + ATTEMPT_S_MAX - time.monotonic()))
                continue
            done = Operation("redis", pod, item, value, began, time.monotonic())
            (record.reads if command == "GET" else record.writes).append(done)
            record.pause_s_max = max(record.pause_s_max, done.ended - served_at)
            served_at, failures = done.ended, 0
            time.sleep(REQUEST_EVERY_S)
            if not process.exists():
                break
        del self._clients[process]


def connect(url: str, address: str) -> Connection:
    parts = urlsplit(url)
    connection = Connection(address, parts.port or 6379)
    if parts.password:
        connection.call(f"AUTH {parts.username} {parts.password}")
    if parts.path:
        connection.call(f"SELECT {parts.path[1:]}")
    return connection

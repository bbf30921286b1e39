"""Continuous reads and writes through all services, and the checker of their staleness."""

import bisect
import http.client
import itertools
import json
import random
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from sandbox import CheckError, wait_until

SERVICES = ("rust", "python", "node")
STALE_S_MAX = 1.0

# A later write repairs a lost invalidation, and would hide it if it came within the limit. With
# these figures, each item is written every 2.5 s, and each process reads it about twice a second.
ITEMS = ("tea", "coffee", "cocoa", "milk", "juice")
WRITE_EVERY_S = 0.5  # by one of the services
READERS = 2
READ_EVERY_S = {"rust": 0.06, "python": 0.035, "node": 0.06}
CONNECT_S_MAX = 3.0
# Packets to a removed replica get no answer, and a client that waits for one checks nothing.
ATTEMPT_S_MAX = 0.5
ATTEMPTS_MAX = 10
RESPONSE_S_MAX = 60.0


@dataclass(frozen=True)
class Operation:
    """A successful request. Its times are monotonic."""

    service: str
    process: str
    item: str
    likes: int
    began: float
    ended: float
    #: The database returned the value before the request began.
    is_hit: bool = False


@dataclass
class History:
    reads: list[Operation] = field(default_factory=list)
    writes: list[Operation] = field(default_factory=list)
    #: Requests that got no response.
    unanswered: list[str] = field(default_factory=list)
    #: Responses other than 200.
    errors: list[str] = field(default_factory=list)


class StatusError(CheckError):
    """A service has responded with an error."""


def staleness(
    reads: Iterable[Operation], writes: Iterable[Operation]
) -> list[tuple[float, Operation]]:
    """Returns each read's time since the first acknowledgement of a newer value, or else 0."""
    by_item = defaultdict(list)
    for write in sorted(writes, key=lambda write: write.likes):
        by_item[write.item].append(write)
    result = []
    for read in reads:
        written = by_item[read.item]
        newer = written[bisect.bisect(written, read.likes, key=lambda write: write.likes) :]
        acknowledged = min((write.ended for write in newer), default=read.began)
        result.append((max(0.0, read.began - acknowledged), read))
    return result


def hit_ratio(reads: Iterable[Operation], service: str) -> float:
    hits = [read.is_hit for read in reads if read.service == service]
    return sum(hits) / max(1, len(hits))


def clock(monotonic: float) -> str:
    """Returns the time of day in UTC, as the services log it."""
    at = datetime.fromtimestamp(monotonic + time.time() - time.monotonic(), UTC)
    return at.time().isoformat("milliseconds")


def connect(address: str, within: float = CONNECT_S_MAX) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(address, 8000, timeout=within)
    connection.connect()
    connection.sock.settimeout(RESPONSE_S_MAX)
    return connection


def request(connection: http.client.HTTPConnection, method: str, path: str) -> Any:
    """Returns the JSON response, and closes the connection."""
    with closing(connection):
        try:
            connection.request(method, path, headers={"Connection": "close"})
            response = connection.getresponse()
            body = response.read()
        except http.client.HTTPException as error:
            raise ConnectionError(repr(error)) from error
    if response.status != 200:
        raise StatusError(f"{method} {path} on {connection.host}: {response.status} {body[:200]!r}")
    return json.loads(body)


def operate(
    connection: http.client.HTTPConnection, service: str, method: str, item: str
) -> Operation:
    began, wall_clock = time.monotonic(), time.time()
    reply = request(connection, method, f"/likes/{item}")
    is_hit = reply["loaded_at"] < wall_clock
    return Operation(
        service, reply["process"], item, reply["likes"], began, time.monotonic(), is_hit
    )


class Load:
    """Sends each request on a new connection, to a random one of `targets(service)`."""

    def __init__(self, services: tuple[str, ...], targets: Callable[[str], list[str]]) -> None:
        self.history = History()
        self._services = services
        self._targets = targets
        self._items = itertools.cycle(ITEMS)
        self._stopped, self._hurried = threading.Event(), threading.Event()
        for service in services:
            for _ in range(READERS):
                threading.Thread(target=self._read, args=[service], daemon=True).start()
            threading.Thread(target=self._write, args=[service], daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def take(self) -> History:
        """Returns what has happened since the previous call."""
        history, self.history = self.history, History()
        return history

    def wait_for(self, reads: int = 0, writes: int = 0) -> None:
        """Waits until each service has completed that many further requests."""
        history = self.history
        wanted = [(history.reads, reads), (history.writes, writes)]
        marks = [(done, len(done), count) for done, count in wanted]

        def is_done() -> bool:
            return all(
                sum(operation.service == service for operation in done[mark:]) >= count
                for done, mark, count in marks
                for service in self._services
            )

        wait_until(f"{reads} reads and {writes} writes of each service", is_done, 90, every=0.05)

    def measure_hits(self, processes: int) -> dict[str, float]:
        """Returns the hit ratio of each service, which has at most that many processes.

        Each write costs each process a miss. One write for every 25 of its reads therefore allows
        96 %, whatever the machine's speed.
        """
        with self._hurrying():
            self.wait_for(reads=20 * processes)
            mark = len(self.history.reads)
            for service in self._services:
                self._send(service, "POST", next(self._items))
                self.wait_for(reads=25 * processes)
            reads = self.history.reads[mark:]
        return {service: hit_ratio(reads, service) for service in self._services}

    @contextmanager
    def _hurrying(self) -> Iterator[None]:
        self._hurried.set()
        try:
            yield
        finally:
            self._hurried.clear()

    def _read(self, service: str) -> None:
        while not self._stopped.wait(0.005 if self._hurried.is_set() else READ_EVERY_S[service]):
            self._send(service, "GET", random.choice(ITEMS))

    def _write(self, service: str) -> None:
        while not self._stopped.wait(WRITE_EVERY_S * len(self._services)):
            if not self._hurried.is_set():
                self._send(service, "POST", next(self._items))

    def _connect(self, service: str) -> http.client.HTTPConnection | None:
        """Returns None if the service has no replica."""
        for _ in range(ATTEMPTS_MAX):
            if not (targets := self._targets(service)):
                return None
            with suppress(TimeoutError):
                return connect(random.choice(targets), ATTEMPT_S_MAX)
        raise TimeoutError(f"no answer to {ATTEMPTS_MAX} attempts")

    def _send(self, service: str, method: str, item: str) -> None:
        connection = None
        try:
            if not (connection := self._connect(service)):
                return
            operation = operate(connection, service, method, item)
        except OSError as error:
            action = method if connection else "connecting"
            self.history.unanswered.append(
                f"{clock(time.monotonic())} {service}: {action}: {error}"
            )
        except (StatusError, ValueError) as error:
            self.history.errors.append(f"{service}: {error}")
        else:
            (self.history.reads if method == "GET" else self.history.writes).append(operation)

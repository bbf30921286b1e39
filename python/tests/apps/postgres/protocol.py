"""The requests that the tests send, and that each service performs with its own database library.

A request is a list of steps, each of which is an operation and its arguments:

    read KEY          calls the cached `page`, which calls the cached `item`, and then `item` itself
    query KEY         reads the row without a cache, which takes the transaction's snapshot
    write KEY VALUE   updates the row. An ORM writes multiples of 3 through a function in a SELECT,
                      and if synchronous, multiples of 6 through a server-side cursor.
    invalidate KEYS   calls `invalidate_on_commit` or `changing` for each `item`, then each `page`
    savepoint         begins a nested transaction, which `release` or `undo` ends
    pause GATE        waits for the test
    fail              raises an exception, which rolls the transaction back

A fault affects the driver's COMMIT, beneath the framework and Weft:

    kill              passes the gate, commits, and sends SIGKILL to the worker
    disconnect        sends COMMIT, and shuts the socket down when the gate opens
    cancel            sends COMMIT, and cancels the task when the gate opens, as a timeout does
"""

from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from support import eventually

READ_COMMITTED, REPEATABLE_READ = ISOLATION_LEVELS = ["READ COMMITTED", "REPEATABLE READ"]
# A service has caches with each of these as `repeat_after`.
DELAYS_S = [1.5, 5, 20]
# It also has some without repeats, which would conceal a missing invalidation.
NO_REPEAT = 0


class Key(NamedTuple):
    """A row, the `repeat_after` of the caches that hold it, and the server that they read."""

    id: int
    delay_s: float
    server: str


@dataclass
class Request:
    steps: list
    # Without a level, the service begins a transaction only if its framework always does.
    isolation: str | None = None
    fault: str | None = None
    gate: str | None = None


class Gate(str):
    """The path of a barrier, at which a request waits until the test opens it."""

    def pass_through(self):
        Path(f"{self}.reached").touch()
        eventually(Path(f"{self}.open").exists)

    def is_reached(self):
        return Path(f"{self}.reached").exists()

    def open(self):
        Path(f"{self}.open").touch()

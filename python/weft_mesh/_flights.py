"""A load in flight, and the threads, tasks and greenlets that wait for it."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from . import _native
from ._reads import Reads
from ._snapshots import Snapshot
from ._table import Table
from ._values import MISSING

# A load of this age is overdue, unless the cache has slow loads. It may hang, or need a lock that
# one of its waiting callers holds.
WAIT_MAX_S = 30.0
# The interval at which those callers ask whether they may hedge it.
_POLL_S = 1.0

# The loads in flight, by key, owner and `Reads.has_connection`. Each has a running caller, which
# bounds their number. Callers with connections have a load of their own: another could be waiting
# for the pool that they have exhausted, and theirs may read an old snapshot.
Flights = dict[tuple[str, int, bool], "Flight"]

_enclosing: ContextVar["Flight | None"] = ContextVar("weft_mesh_load", default=None)


class Flight:
    """One attempt to load a key, which lasts for a `with` block."""

    # Whether its caller names tags.
    has_tags = False
    # Whether the result may come from another caller's open write.
    is_withheld = False
    # The latest permit, and the snapshot from which it dates.
    _permit: tuple[Snapshot | None, _native.Reservation | None] | None = None

    def __init__(
        self,
        table: Table,
        flights: Flights,
        slot: tuple[str, int, bool],
        arrival: int,
        own: _native.Reservations,
        reads: Reads,
    ) -> None:
        self.table, self.flights, self.slot, self.arrival = table, flights, slot, arrival
        # The reservations from the start of this attempt.
        self.own, self.reads = own, reads
        self.thread = threading.get_ident()
        self.enclosing = _enclosing.get()
        self._start_clock()
        self.is_done = False
        # Whether the outcome is only for this flight's own caller.
        self.is_private = False
        self.stored: Any = MISSING
        self.error: Exception | None = None
        # The waiter that loads instead, if this flight's caller was cancelled or interrupted.
        self.heir: Flight | None = None
        self.wakers: dict[Flight, Callable[[], object]] = {}
        # The flights that this one is running or waiting for.
        self.needs: list[Flight] = []

    def __enter__(self) -> "Flight":
        if self.enclosing:
            self.enclosing.needs.append(self)
        _enclosing.set(self)
        self.reads.begin()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.is_private |= bool(self.reads.snapshot) or not self._may_store()
        if isinstance(error, Exception):
            self.error = error
        elif error and (waiters := list(self.wakers)) and self.flights.get(self.slot) is self:
            # The newest caller has the most time left before its own timeout.
            self._pass_on(max(waiters, key=lambda it: it.arrival))
        self.is_done = True
        self.withdraw()
        for waiter, wake in self.wakers.copy().items():
            try:
                wake()
            except RuntimeError:
                # Its event loop has been closed.
                waiter.withdraw()
        self.reads.end()
        # The garbage collector closes an abandoned coroutine in an unrelated context.
        if _enclosing.get() is self:
            _enclosing.set(self.enclosing)
        if self.enclosing:
            self.enclosing.needs.remove(self)
            self.enclosing = None

    def reservation(self) -> _native.Reservation | None:
        """Returns the permit to store the result, which is as old as any data that it has read.

        An open write counts each new permit as one of its private loads, so waiters take none.
        """
        if not self._may_store():
            return None
        snapshot, key = self.reads.snapshot, self.slot[0]
        if not (permit := self._permit) or permit[0] is not snapshot:
            reservation = snapshot.reserve(self.table, key) if snapshot else self.own.of(key)
            permit = self._permit = (snapshot, reservation)
        return permit[1]

    def withdraw(self) -> None:
        """Keeps further callers from waiting for this flight."""
        if self.flights.get(self.slot) is self:
            self.flights.pop(self.slot, None)

    def depends_on(self, other: "Flight") -> bool:
        """Returns whether this flight cannot end before `other`."""
        pending, seen = [self], set()
        while pending:
            if (flight := pending.pop()) not in seen:
                seen.add(flight)
                pending.extend(flight.needs)
        return other in seen

    def wait(self, waiter: "Flight") -> None:
        """Blocks until the flight is done or withdrawn for a hedge."""
        # Looked up now, because gevent may have replaced it.
        lock = threading.Lock()
        lock.acquire()
        with self._waking(waiter, lock.release):
            while pause := self._next_pause():
                lock.acquire(timeout=pause)

    async def wait_async(self, waiter: "Flight") -> None:
        """Like `wait`. The flight may belong to another thread or event loop."""
        import asyncio  # See `_waits.run_async`.

        loop, event = asyncio.get_running_loop(), asyncio.Event()
        with self._waking(waiter, lambda: loop.call_soon_threadsafe(event.set)):
            while pause := self._next_pause():
                timer = loop.call_later(pause, event.set)
                try:
                    await event.wait()
                finally:
                    timer.cancel()
                event.clear()

    def _may_store(self) -> bool:
        return not (self.reads.is_stale or self.reads.has_written())

    def _pass_on(self, heir: "Flight") -> None:
        heir._start_clock()
        self.heir = self.flights[self.slot] = heir
        # Its thread may have stopped waiting just now.
        if heir.is_done:
            heir.withdraw()

    def _start_clock(self) -> None:
        self.began_at = _native.monotonic()
        self._overdue_at = self.began_at + max(WAIT_MAX_S, 2 * self.table.hedges.slowest_s)

    def _next_pause(self) -> float:
        """Returns how long a caller waits before it asks again, or 0 if it must stop waiting."""
        if self.is_done:
            return 0
        if (now := _native.monotonic()) < self._overdue_at:
            return self._overdue_at - now
        is_current = self.flights.get(self.slot) is self
        if is_current and not self.table.hedges.take_turn(self.slot[0], self.began_at, now):
            return _POLL_S
        self.withdraw()
        return 0

    @contextlib.contextmanager
    def _waking(self, waiter: "Flight", waker: Callable[[], object]) -> Iterator[None]:
        self.wakers[waiter] = waker
        try:
            yield
        finally:
            del self.wakers[waiter]

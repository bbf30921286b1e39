"""Single-flight loads: concurrent misses of one key share one call of the loader.

The loader runs in its caller's thread or task, so it sees that caller's context variables. A caller
that has waited reads the cache instead of taking the result, because an invalidation of a tag may
have come between the start of the load and its own. If that read misses, any load that it then
finds began after its call, so it can take that result. It thus waits for two loads at most.
"""

import contextlib
import pickle
import threading
import time
import types
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from . import _native

# Callers stop waiting for a load of this age. It may hang, or need a lock that one of them holds.
WAIT_MAX_S = 30.0
MISSING: Any = object()
_SINGLE_USE = (types.GeneratorType, types.AsyncGeneratorType, types.CoroutineType, map, filter, zip)

# The loads in flight, by key and owner. Each has a running caller, which bounds their number.
Flights = dict[tuple[str, int], "Flight"]

_enclosing: ContextVar["Flight | None"] = ContextVar("weft_mesh_load", default=None)


class Flight:
    """One attempt to load a key, which lasts for a `with` block."""

    def __init__(
        self, flights: Flights, slot: tuple[str, int], reservation: _native.Reservation
    ) -> None:
        self.flights, self.slot, self.reservation = flights, slot, reservation
        self.thread = threading.get_ident()
        self.enclosing = _enclosing.get()
        self.overdue_at = time.monotonic() + WAIT_MAX_S
        self.is_done = False
        # Neither is set if the loader was cancelled or interrupted.
        self.stored: Any = MISSING
        self.error: Exception | None = None
        self.wakers: list[Callable[[], object]] = []
        # The flights that this one is running or waiting for.
        self.needs: list[Flight] = []

    def __enter__(self) -> "Flight":
        if self.enclosing:
            self.enclosing.needs.append(self)
        _enclosing.set(self)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.error = error if isinstance(error, Exception) else None
        self.withdraw()
        self.is_done = True
        for wake in self.wakers.copy():
            # The waiter's event loop may have been closed.
            with contextlib.suppress(RuntimeError):
                wake()
        _enclosing.set(self.enclosing)
        if self.enclosing:
            self.enclosing.needs.remove(self)
            self.enclosing = None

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

    def wait(self) -> None:
        """Blocks until the flight is done or overdue."""
        # Looked up now, because gevent may have replaced it.
        lock = threading.Lock()
        lock.acquire()
        with self._waking(lock.release):
            if not self.is_done:
                lock.acquire(timeout=self._time_left())

    async def wait_async(self) -> None:
        """Like `wait`. The flight may belong to another thread or event loop."""
        import asyncio  # See `_async`.

        loop, event = asyncio.get_running_loop(), asyncio.Event()
        timer = loop.call_later(self._time_left(), event.set)
        try:
            with self._waking(lambda: loop.call_soon_threadsafe(event.set)):
                if not self.is_done:
                    await event.wait()
        finally:
            timer.cancel()

    def _time_left(self) -> float:
        return max(0.0, self.overdue_at - time.monotonic())

    @contextlib.contextmanager
    def _waking(self, waker: Callable[[], object]) -> Iterator[None]:
        self.wakers.append(waker)
        try:
            yield
        finally:
            self.wakers.remove(waker)


@dataclass(slots=True)
class Miss:
    """One caller's miss of a key."""

    store: _native.Store
    flights: Flights
    key: str
    owner: int
    tags: Sequence[str]
    copies: bool

    def load(self, loader: Callable[[], Any]) -> Any:
        """Returns the result of this caller's load, or of one that it can share."""
        is_newer = False
        while True:
            with self._new_flight() as mine:
                if (flight := self._board(mine, is_async=False)) is mine:
                    found = self._reread()
                    return self._fill(mine, loader()) if found is MISSING else found
                flight.wait()
            if (found := self._outcome(flight, is_newer)) is not MISSING:
                return found
            is_newer = True

    async def load_async(self, loader: Callable[[], Awaitable[Any]]) -> Any:
        """Like `load`. If the loading task is cancelled, one of the waiting ones takes over."""
        is_newer = False
        while True:
            with self._new_flight() as mine:
                if (flight := self._board(mine, is_async=True)) is mine:
                    found = self._reread()
                    return self._fill(mine, await loader()) if found is MISSING else found
                await flight.wait_async()
            if (found := self._outcome(flight, is_newer)) is not MISSING:
                return found
            is_newer = True

    def _new_flight(self) -> Flight:
        reservation = self.store.reserve(self.key, self.owner, self.tags)
        return Flight(self.flights, (self.key, self.owner), reservation)

    def _board(self, mine: Flight, *, is_async: bool) -> Flight:
        """Returns the flight to wait for, or `mine` if the caller must run the loader."""
        flight = self.flights.setdefault(mine.slot, mine)
        if flight is mine or flight.reservation.is_overtaken():
            self.flights[mine.slot] = mine
            return mine
        # Recorded first, so that of two loaders that need each other, at least one sees the cycle.
        mine.needs.append(flight)
        if flight.depends_on(mine) or (not is_async and flight.thread == mine.thread):
            mine.needs.clear()
            return mine
        return flight

    def _reread(self) -> Any:
        """Returns the value that another load has stored since the miss, if any."""
        is_stored = self.store.contains(self.key)
        return self.store.get(self.key, self.owner, MISSING) if is_stored else MISSING

    def _fill(self, flight: Flight, value: Any) -> Any:
        flight.stored = encode(self.key, value, copies=self.copies)
        flight.reservation.fill(flight.stored)
        return value

    def _outcome(self, flight: Flight, is_newer: bool) -> Any:
        """Returns what a caller gets from a flight, which may have begun after its call."""
        if not flight.is_done:
            flight.withdraw()
        elif flight.error is not None and (is_newer or not self.tags):
            raise flight.error
        elif is_newer and flight.stored is not MISSING:
            return pickle.loads(flight.stored) if self.copies else flight.stored
        return self._reread()


def encode(key: str, value: object, *, copies: bool) -> object:
    """Returns what to store for a value, or raises TypeError if it cannot be cached."""
    if isinstance(value, _SINGLE_USE):
        if isinstance(value, types.CoroutineType):
            value.close()
        raise TypeError(
            f"cannot cache the {type(value).__name__} for the key {key[:80]!r}, because it can be "
            "used only once; return a list, or await it in an async loader"
        )
    try:
        return pickle.dumps(value, pickle.HIGHEST_PROTOCOL) if copies else value
    except (pickle.PicklingError, AttributeError, TypeError) as error:
        raise TypeError(f"cannot copy the value for the key {key[:80]!r}: {error}") from error

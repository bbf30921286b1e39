"""Single-flight loads: concurrent misses of one key share one call of the loader.

The loader runs in its caller's thread or task, so it sees that caller's context variables. A caller
that has waited reads the cache instead of taking the result, because an invalidation of a tag may
have come between the start of the load and its own. If that read misses, any load that it then
finds began after its call, so it can take that result. It thus waits for two loads at most.

The result or error of a load in an older transaction reaches others only through the cache.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

from . import _native, _nesting, _orm, _transactions
from ._flights import Flight
from ._keys import check_key
from ._orm import drivers
from ._peer import logger
from ._table import Table, sequence
from ._values import MISSING, encode

# A caller loads for itself after waiting for this many loads that it could not share.
_PRIVATE_WAITS_MAX = 2
# The interval between one cache's warnings that it serves expired values.
_FALLBACK_WARNING_INTERVAL_S = 10.0


class Miss:
    """One caller's miss of a key. `ttl` replaces the cache's, and `arguments` are the loader's."""

    # Whether any load that the caller finds from now on began after its call.
    _has_waited = False
    _private_waits = 0

    def __init__(
        self,
        table: Table,
        key: str,
        owner: int,
        tags: Sequence[str],
        ttl: float | None = None,
        arguments: Iterable[object] = (),
        producer: _nesting.Producer | None = None,
    ) -> None:
        self._table, self._key, self._owner, self._tags = table, check_key(key), owner, tags
        self._ttl, self._arguments, self._arrival = ttl, arguments, next(sequence)
        self._producer = producer or table.producers.loader(key)

    def load(self, loader: Callable[[], Any]) -> Any:
        """Returns the result of this caller's load, or of one that it can share."""
        self._begin(loader)
        try:
            while mine := self._new_flight():
                with mine:
                    if (flight := self._board(mine, is_async=False)) is not mine:
                        flight.wait(mine)
                    if mine in (flight, flight.heir):
                        found = self._prepare(mine)
                        return self._fill(mine, loader()) if found is MISSING else found
                if (found := self._outcome(flight)) is not MISSING:
                    return found
        except Exception as error:
            if (found := self._fallback(error)) is MISSING:
                raise
            return found
        return self._checked(loader())

    async def load_async(self, loader: Callable[[], Awaitable[Any]]) -> Any:
        """Like `load`. If the loading task is cancelled, the newest waiting one takes over."""
        self._begin(loader)
        try:
            while mine := self._new_flight():
                with mine:
                    if (flight := self._board(mine, is_async=True)) is not mine:
                        await flight.wait_async(mine)
                    if mine in (flight, flight.heir):
                        found = self._prepare(mine)
                        return self._fill(mine, await loader()) if found is MISSING else found
                if (found := self._outcome(flight)) is not MISSING:
                    return found
        except Exception as error:
            if (found := self._fallback(error)) is MISSING:
                raise
            return found
        return self._checked(await loader())

    def _begin(self, loader: object) -> None:
        """Finds the load's sessions and connections, and the load that has called it."""
        _orm.install()
        self._arguments = drivers.sources(self._producer, loader, self._arguments)
        if enclosing := _transactions.current_reads():
            enclosing.producer.callees[self._producer] = None
        _nesting.report()

    def _new_flight(self) -> Flight | None:
        """Returns None if the caller must not use the cache."""
        flights = self._table.open(self._key)
        if flights is None or _transactions.has_written():
            _transactions.count_bypass()
            return None
        return Flight(
            self._table,
            flights,
            self._key,
            self._owner,
            self._arrival,
            self._arguments,
            self._producer,
        )

    def _board(self, mine: Flight, *, is_async: bool) -> Flight:
        """Returns the flight to wait for, or `mine` if the caller must run the loader."""
        flight = mine.flights.setdefault(mine.slot, mine)
        is_apart = self._private_waits >= _PRIVATE_WAITS_MAX or not mine.reads.is_storable()
        if flight is mine or is_apart:
            return mine
        reservation = flight.reservation()
        if flight.is_done or not reservation or reservation.is_overtaken():
            mine.flights[mine.slot] = mine
            return mine
        # Recorded first, so that of two loaders that need each other, at least one sees the cycle.
        mine.needs.append(flight)
        if flight.depends_on(mine) or (not is_async and flight.thread == mine.thread):
            return mine
        return flight

    def _prepare(self, mine: Flight) -> Any:
        """Precedes the call of the loader. Returns a value if that has become unnecessary."""
        mine.needs.clear()
        if (found := self._reread()) is MISSING and self._table.store.contains(self._key):
            self._table.count_collision()
        return found

    def _reread(self) -> Any:
        """Returns the value that another load has stored since the miss, if any."""
        store = self._table.store
        return store.get(self._key, self._owner, MISSING) if store.contains(self._key) else MISSING

    def _fill(self, flight: Flight, value: Any) -> Any:
        self._table.hedges.record_success(self._key, flight.began_at, _native.monotonic())
        flight.reads.add_nearby(self._table)
        flight.stored = stored = encode(self._key, value, copies=self._table.options.copy)
        if stored is MISSING:
            flight.is_private = True
        elif not (
            (reservation := flight.reservation())
            and reservation.fill(stored, self._owner, self._tags, self._ttl)
        ) and (snapshot := flight.reads.snapshot):
            snapshot.count_refusal(self._table)
        return value

    def _checked(self, value: object) -> object:
        """Rejects the same values as a fill would, so that errors do not depend on the mesh."""
        encode(self._key, value, copies=self._table.options.copy)
        return value

    def _outcome(self, flight: Flight) -> Any:
        """Returns what the caller gets from the flight that it has waited for."""
        is_newer, self._has_waited = self._has_waited, True
        if not flight.is_done:
            return self._reread()
        if flight.is_private:
            self._private_waits += 1
        elif flight.error is not None and (is_newer or not self._tags):
            raise flight.error
        elif is_newer and flight.stored is not MISSING:
            return self._table.decode(flight.stored) if self._table.decode else flight.stored
        return self._reread()

    def _fallback(self, error: Exception) -> Any:
        """Returns the last value, if it has expired within the grace period."""
        table = self._table
        if not table.options.grace or _transactions.has_written() or table.open() is None:
            return MISSING
        if (value := table.store.get_fallback(self._key, self._owner, MISSING)) is not MISSING:
            _transactions.note_stale_read()
            if (now := _native.monotonic()) >= table.next_warning_at:
                table.next_warning_at = now + _FALLBACK_WARNING_INTERVAL_S
                message = "a load failed, so the cache %r serves an expired value"
                logger.warning(message, table.name, exc_info=error)
        return value

"""Single-flight loads: concurrent misses of one key share one call of the loader.

The loader runs in its caller's thread or task, so it sees that caller's context variables. A caller
that has waited reads the cache instead of taking the result, because an invalidation of a tag may
have come between the start of the load and its own. If that read misses, any load that it then
finds began after its call, so it can take that result. It thus waits for two loads at most.

The result or error of a load in an older transaction reaches others only through the cache. The
library *withholds* the first eight results during an open write of their key or tag, which may be
uncommitted. The waiters then take turns to load, so that a hot key causes no stampede.
"""

import contextlib
import functools
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, NamedTuple

from . import _native, _orm, _peer, _reads, _references, _sources, _transactions
from ._copies import Load, needs_copies
from ._counts import Counts, Outcome, Reason
from ._flights import Flight
from ._keys import check_key
from ._table import Table, sequence
from ._values import MISSING, Copies, encode

# A caller loads for itself after waiting for this many loads that it could not share.
_PRIVATE_WAITS_MAX = 2
# The results that one open write withholds. Only overlapping writes make a caller wait for more.
_WITHHELD_WAITS_MAX = 8
# The interval between one cache's warnings that it serves expired values.
_FALLBACK_WARNING_INTERVAL_S = 10.0


class Producer(NamedTuple):
    """A cached function, or the loaders of one `Cache` object. `ttl` replaces the cache's."""

    table: Table
    counts: Counts
    copy: bool | None
    ttl: float | None = None


class Call(NamedTuple):
    """The arguments of a cached function."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    # Returns whether the key contains all of them. A key function has none.
    is_in_key: Callable[[tuple[Any, ...], dict[str, Any]], bool] | None


class Tags(NamedTuple):
    """The tags of a result. `is_named` tells the application's tags from a mere alias."""

    texts: Sequence[str]
    is_named: bool


class Miss:
    """One caller's miss of a key. A loader of `get_or_load` has no `call`."""

    # Whether any load that the caller finds from now on began after its call.
    _has_waited = False
    _private_waits = _withheld_waits = 0
    # Whether its transaction has written. It still loads, since the result may be independent.
    _is_writer = False
    # How the call will be counted. A lookup counts its own hit.
    _verdict: tuple[Outcome, Reason | None] | None = ("misses", "error")

    def __init__(
        self,
        producer: Producer,
        key: str,
        owner: int,
        tags: Tags,
        call: Call | None = None,
    ) -> None:
        self._producer, self._table, self._call = producer, producer.table, call
        self._key, self._owner, self._tags = check_key(key), owner, tags
        # A function accepts only its own results, which all have its tags.
        self._needs_tags = tags.is_named and call is None
        self._arrival = next(sequence)

    def load(self, loader: Callable[[], Any]) -> Any:
        """Returns the result of this caller's load, or of one that it can share."""
        with self._counting(loader):
            try:
                while mine := self._new_flight():
                    with mine:
                        _settle(mine)
                        if (flight := self._board(mine, is_async=False)) is not mine:
                            flight.wait(mine)
                        if mine in (flight, flight.heir):
                            if (found := self._prepare(mine)) is not MISSING:
                                return found
                            value = loader()
                            _settle(mine)
                            return self._fill(mine, value)
                    if (found := self._outcome(flight)) is not MISSING:
                        return found
            except Exception as error:
                if (found := self._fallback(error)) is MISSING:
                    raise
                return found
            return self._checked(loader())

    async def load_async(self, loader: Callable[[], Awaitable[Any]]) -> Any:
        """Like `load`. If the loading task is cancelled, the newest waiting one takes over."""
        with self._counting(loader):
            try:
                while mine := self._new_flight():
                    with mine:
                        await _settle_async(mine)
                        if (flight := self._board(mine, is_async=True)) is not mine:
                            await flight.wait_async(mine)
                        if mine in (flight, flight.heir):
                            if (found := self._prepare(mine)) is not MISSING:
                                return found
                            value = await loader()
                            await _settle_async(mine)
                            return self._fill(mine, value)
                    if (found := self._outcome(flight)) is not MISSING:
                        return found
            except Exception as error:
                if (found := self._fallback(error)) is MISSING:
                    raise
                return found
            return self._checked(await loader())

    @contextlib.contextmanager
    def _counting(self, loader: object) -> Iterator[None]:
        """Finds the load's sessions and connections, and counts the call when it ends."""
        _orm.install()
        call, self._is_keyed, self._is_independent = self._call, False, False
        self._args, self._kwargs = (call.args, call.kwargs) if call else ((loader,), {})
        given = [*call.args, *call.kwargs.values()] if call else [*_references.bound_to(loader)]
        _sources.report_transactions(loader, given)
        self._inputs = given
        self._load = Load(given, functools.partial(self._table.store.contains, self._key))
        if _orm.is_tracking():
            self._inputs, has_database = _sources.inputs(self._producer, loader, given)
            self._is_keyed = not has_database and (
                call.is_in_key(call.args, call.kwargs)
                if call and call.is_in_key
                else _sources.are_in_key(given, self._key)
            )
        try:
            yield
        finally:
            if self._verdict:
                self._producer.counts.add(*self._verdict)
                if not self._is_independent:
                    _transactions.note_dependence()

    def _new_flight(self) -> Flight | None:
        """Returns None if the caller must not use the cache."""
        if (flights := self._table.open()) is None:
            self._verdict = ("bypasses", "joining" if _peer.may_cache() else "off")
            return None
        reservations = self._table.store.reserve_any()
        reads = _reads.Reads(self._inputs, is_keyed=self._is_keyed)
        slot = (self._key, self._owner, reads.has_connection())
        flight = Flight(self._table, flights, slot, self._arrival, reservations, reads)
        flight.has_tags = self._tags.is_named
        if self._withheld_waits > _WITHHELD_WAITS_MAX:
            # Counting as a load ends the privacy sooner, so that writes cannot starve the waiters.
            flight.reservation()
        return flight

    def _board(self, mine: Flight, *, is_async: bool) -> Flight:
        """Returns the flight to wait for, or `mine` if the caller must run the loader."""
        if is_writer := mine.reads.forbids_hits(can_await=is_async):
            self._verdict = ("bypasses", "transaction")
        self._is_writer = is_writer
        if mine.reads.has_written():
            return mine
        flight = mine.flights.setdefault(mine.slot, mine)
        if flight is mine or self._private_waits >= _PRIVATE_WAITS_MAX:
            return mine
        reservation = flight.reservation()
        lacks_tags = mine.has_tags and not flight.has_tags
        if flight.is_done or lacks_tags or not reservation or reservation.is_overtaken():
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
        if self._is_writer:
            return MISSING
        if (found := self._reread()) is not MISSING:
            return found
        if scope := mine.reads.choose_scope(self._table):
            if (found := self._read(self._owner ^ mine.reads.mask)) is not MISSING:
                scope.use()
        elif not self._needs_tags and self._table.store.contains(self._key):
            self._table.count_collision()
        if found is MISSING:
            # An open write must see the load begin.
            mine.reservation()
        return found

    def _reread(self) -> Any:
        """Returns the value that another load has stored since the miss, if any."""
        return self._read(self._owner) if self._table.store.contains(self._key) else MISSING

    def _read(self, owner: int) -> Any:
        store, counts = self._table.store, self._producer.counts
        value = store.get_committed(
            self._key, owner, MISSING, self._args, self._kwargs, counts, self._needs_tags
        )
        if value is not MISSING:
            self._verdict = None
        return value

    def _fill(self, flight: Flight, value: Any) -> Any:
        self._table.hedges.record_success(self._key, flight.began_at, _native.monotonic())
        # The loader may have imported an ORM, or returned a QuerySet that runs its query later.
        if _orm.install() or (not flight.reads.is_dependent and needs_copies(value)):
            flight.reads.is_dependent = True
        flight.reads.finish(self._table)
        self._is_independent = flight.reads.is_independent
        if flight.reads.has_written():
            self._verdict = ("bypasses", "transaction")
            return self._checked(value)
        flight.stored = encode(self._key, value, copy=self._producer.copy, load=self._load)
        flight.is_private = flight.stored is MISSING
        if not (reason := self._store(flight)):
            self._producer.counts.add("fills")
        self._verdict = ("misses", reason)
        return value

    def _store(self, flight: Flight) -> Reason | None:
        """Returns why the result was not stored, if it was not."""
        reads, stored, owner = flight.reads, flight.stored, self._owner
        if stored is MISSING or reads.is_stale:
            return "value" if stored is MISSING else "error"
        reservation, is_scoped = flight.reservation(), False
        if (scope := reads.scope) and reads.snapshot and reads.snapshot is scope.snapshot:
            late = reads.snapshot.reserve_late(self._table, self._key)
            reservation = late or flight.own.of(self._key)
            owner, is_scoped = owner ^ reads.mask, True
            # Another transaction will replace the entry, which is no fault of the program.
            self._table.count_collision(-1)
        kind = (type(stored) is Copies, reads.is_independent, is_scoped, not self._tags.is_named)
        tags, ttl = self._tags.texts, self._producer.ttl
        is_stored = reservation.fill(stored, owner, tags, ttl, kind) if reservation else False
        if is_stored:
            return None
        flight.is_withheld = is_stored is None
        return "snapshot" if reads.snapshot and not flight.is_withheld else "invalidated"

    def _checked(self, value: object) -> object:
        """Rejects the same values as a fill would, so that errors do not depend on the mesh."""
        encode(self._key, value, copy=bool(self._producer.copy), load=self._load)
        return value

    def _outcome(self, flight: Flight) -> Any:
        """Returns what the caller gets from the flight that it has waited for."""
        is_newer, self._has_waited = self._has_waited, True
        if not flight.is_done:
            return self._reread()
        if flight.is_withheld:
            self._withheld_waits += 1
        elif flight.is_private:
            self._private_waits += 1
        elif flight.error is not None and (is_newer or not self._tags.texts):
            raise flight.error
        elif is_newer and (stored := flight.stored) is not MISSING:
            self._verdict = ("hits", None)
            if type(stored) is not Copies:
                return stored
            return stored.make(
                *([stored.data] if stored.data else [None, self._args, self._kwargs])
            )
        return self._reread()

    def _fallback(self, error: Exception) -> Any:
        """Returns the last value, if it has expired within the grace period."""
        table = self._table
        is_writer = self._is_writer or any(it.has_written for it in _transactions.entered())
        if not table.options.grace or is_writer or table.open() is None:
            return MISSING
        value = table.store.get_fallback(
            self._key, self._owner, MISSING, self._args, self._kwargs, self._needs_tags
        )
        if value is not MISSING:
            _reads.note_stale_read()
            if (now := _native.monotonic()) >= table.next_warning_at:
                table.next_warning_at = now + _FALLBACK_WARNING_INTERVAL_S
                message = "a load failed, so the cache %r serves an expired value"
                _peer.logger.warning(message, table.name, exc_info=error)
        return value


def _settle(flight: Flight) -> None:
    for transaction in flight.reads.in_doubt():
        transaction.settle()


async def _settle_async(flight: Flight) -> None:
    for transaction in flight.reads.in_doubt():
        await transaction.settle_async()

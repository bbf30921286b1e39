"""The point in each cache's invalidations at which a transaction began to read."""

import contextlib

from . import _native
from ._native import Reservation
from ._table import Table, sequence, tables, warn_once

# A snapshot that has kept this many results from being stored is reported.
_REFUSALS_MAX = 100
# A session that has been reading for longer counts as forgotten. See `Reads.add_nearby`.
NEARBY_AGE_MAX_S = 60.0


class Snapshot:
    """A reservation in each cache, from before a transaction's first read.

    It has none if that read may already have happened, or if the process was not caching.
    """

    __slots__ = ("_peer", "_refusals", "_reservations", "_taken_at", "number")

    def __init__(self, *, is_late: bool = False) -> None:
        self._peer, self._reservations, self._refusals = _native.running_peer(), {}, 0
        if self._peer and not (is_late or self._peer.problem):
            for table in list(tables.values()):
                # A cache that cannot be created must not fail an unrelated transaction.
                with contextlib.suppress(ValueError):
                    table.attach(self._peer)
                    self._reservations[table] = table.store.reserve_any()
        self._taken_at = _native.monotonic()
        # Taken last, so that the reservations precede the reads of anything with a higher number.
        self.number = 0 if is_late else next(sequence)

    def reserve(self, table: Table, key: str) -> Reservation | None:
        """Returns a reservation that is as old as the snapshot."""
        reservations = self._reservations.get(table)
        is_valid = self._peer is _native.running_peer()
        return reservations.of(key) if reservations and is_valid else None

    def is_recent(self, table: Table) -> bool:
        """Returns whether it is young, and was taken after the cache had opened."""
        age = _native.monotonic() - self._taken_at
        return table in self._reservations and age < NEARBY_AGE_MAX_S

    def count_refusal(self, table: Table) -> None:
        """Reports a transaction that stays open for so long that it defeats a cache."""
        self._refusals += 1
        if self._refusals == _REFUSALS_MAX:
            warn_once(
                f"the cache {table.name!r} has refused {_REFUSALS_MAX} results, whose transaction "
                "or rows may be older than their invalidation; end transactions and sessions "
                "sooner, and call `weft_mesh.ready()` before the first"
            )

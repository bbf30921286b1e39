"""The point in each cache's invalidations at which a transaction began to read."""

import contextlib
from collections.abc import Mapping

from . import _native
from ._native import Peer, Reservation, Reservations, Store
from ._table import Table, sequence, tables

# A session that has been reading for longer counts as forgotten. See `Reads.finish`.
NEARBY_AGE_MAX_S = 60.0


class Snapshot:
    """A reservation in each cache, from before a transaction's first read.

    It is *late* for a cache if that read may already have happened, or if the process or the cache
    was not caching. The invalidations since then are unknown.
    """

    _reservations: Mapping[Store, Reservations] = {}
    _late: Mapping[tuple[Peer | None, Store], Reservations] = {}

    def __init__(self, *, is_late: bool = False) -> None:
        self._peer = peer = _native.running_peer()
        if peer and not (is_late or peer.problem):
            if len(attached := peer.state.flights) < len(tables):
                _attach_all(peer)
            stores = [*attached]
            self._reservations = dict(zip(stores, map(Store.reserve_any, stores), strict=True))
        self._taken_at = _native.monotonic()
        # Taken last, so that the reservations precede the reads of anything with a higher number.
        self.number = 0 if is_late else next(sequence)

    def is_late(self, table: Table) -> bool:
        """Returns whether it has no reservation in the cache."""
        return table.store not in self._reservations or self._peer is not _native.running_peer()

    def reserve(self, table: Table, key: str) -> Reservation | None:
        """Returns a reservation that is as old as the snapshot."""
        return None if self.is_late(table) else self._reservations[table.store].of(key)

    def reserve_late(self, table: Table, key: str) -> Reservation | None:
        """Returns a reservation that dates from the first such call, which itself gets None."""
        if reservations := self._late.get(slot := (_native.running_peer(), table.store)):
            return reservations.of(key)
        self._late = {**self._late, slot: table.store.reserve_any()}
        return None

    def is_recent(self, table: Table) -> bool:
        """Returns whether it is young, and was taken after the cache had opened."""
        age = _native.monotonic() - self._taken_at
        return table.store in self._reservations and age < NEARBY_AGE_MAX_S


def _attach_all(peer: Peer) -> None:
    for table in list(tables.values()):
        # A cache that cannot be created must not fail an unrelated transaction.
        with contextlib.suppress(ValueError):
            table.attach(peer)

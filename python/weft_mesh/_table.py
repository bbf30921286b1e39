"""The entries of one named cache, in whichever peer this process currently has."""

import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from . import _counts, _native, _peer
from ._counts import Counts, Stats
from ._hedges import Hedges
from ._keys import alias
from ._native import MeshError, Peer

# The owner of values that belong to no decorated function. As a reader, it accepts any value.
ANY_OWNER = 0
# The warnings that are remembered, so that they are not logged again.
_WARNINGS_MAX = 256
# A few collisions are harmless, so a cache reports them only from this number on.
_COLLISIONS_MAX = 100

# Caches live as long as the process.
tables: dict[str, "Table"] = {}
# Orders the events of this process.
sequence = itertools.count(1)


class Options(NamedTuple):
    """The settings of a cache. Durations are in seconds."""

    capacity: int
    ttl: float | None
    max_staleness: float | None
    copy: bool
    repeat_after: float | None
    grace: float | None


class Table:
    """A native store, and its connection to the peer."""

    def __init__(self, name: str, options: Options, is_bypassed: Callable[..., bool]) -> None:
        self.name, self.options = name, options
        # The calls of the cache's own methods, and those of each function by its name.
        self.counts, self.functions = Counts(), dict[str, Counts]()
        self.store = _native.Store(name, options, is_bypassed, self.counts)
        # For each shape of key template, the name and file of its function.
        self.claims: dict[tuple[str, ...], tuple[str, str]] = {}
        # Whether the invalidation of a key must also name its `alias`.
        self.has_aliases = False
        self.hedges = Hedges()
        # The monotonic time from which serving an expired value is logged again.
        self.next_warning_at = 0.0
        self._collisions = 0

    def open(self) -> dict[Any, Any] | None:
        """Joins the mesh if necessary. Returns None while this process must not store values."""
        peer = _peer.start() if _peer.may_cache() else None
        if not isinstance(peer, Peer):
            return None
        flights = self.attach(peer)
        return None if peer.problem else flights

    def attach(self, peer: Peer) -> dict[Any, Any]:
        """Creates the table in `peer` if necessary, and returns its loads in flight."""
        state: _peer.PeerState = peer.state
        if (flights := state.flights.get(self.store)) is None:
            self.store.attach(peer)
            flights = state.flights.setdefault(self.store, {})
        return flights

    def count_collision(self, count: int = 1) -> None:
        """Counts a miss of a key that has the result of a different call."""
        self._collisions += count
        if self._collisions == _COLLISIONS_MAX:
            warn_once(
                f"different calls have one key in the cache {self.name!r}, and replace each "
                "other's results; give each function a prefix, pass equal arguments in one form, "
                "or use a key function"
            )

    def stats(self) -> Stats:
        """Joins the mesh if necessary, and returns this process's statistics."""
        self.open()
        fields = _counts.total([self.counts, *self.functions.values()])
        if peer := _native.running_peer():
            self.attach(peer)
            fields |= self.store.stats()
        return Stats(**fields)


class Change:
    """The invalidation of some keys, of a tag, or else of a whole table."""

    __slots__ = ("keys", "number", "published_at", "table", "tag")

    def __init__(
        self, table: Table, keys: Sequence[str] | None = None, tag: str | None = None
    ) -> None:
        self.table, self.keys, self.tag = table, keys, tag
        self.number, self.published_at = next(sequence), 0.0

    def publish(self, *, is_in_doubt: bool = False) -> Peer:
        """Applies the invalidation here and queues it for the other processes, without waiting.

        If its commit is in doubt, the peer publishes it again for the next 36 seconds.
        """
        if running := _native.running_peer():
            # Other processes may already cache in a mesh of their own.
            running.leave_if_lost()
        while isinstance(peer := _peer.start(), Peer):
            self.table.attach(peer)
            try:
                self._apply(self.table.store, is_in_doubt)
            except MeshError:
                # If the peer has just stopped, its successor publishes the invalidation.
                if _native.running_peer() is peer:
                    raise
            else:
                peer.state.has_unconfirmed = True
                self.published_at = _native.monotonic()
                return peer
        raise MeshError(f"cannot invalidate in other processes: {peer}")

    def _apply(self, store: _native.Store, is_in_doubt: bool) -> None:
        if self.keys is not None:
            store.invalidate_keys(self.keys, is_in_doubt)
            for key in self.keys if self.table.has_aliases else ():
                store.invalidate_tag(alias(key), is_in_doubt)
        elif self.tag is not None:
            store.invalidate_tag(self.tag, is_in_doubt)
        else:
            store.invalidate_all(is_in_doubt)


@functools.lru_cache(_WARNINGS_MAX)
def warn_once(message: str) -> None:
    """Logs a warning about the application's code, which would otherwise recur with each call."""
    _peer.logger.warning("%s", message)

"""The entries of one named cache, in whichever peer this process currently has."""

import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from . import _native, _peer
from ._hedges import Hedges
from ._native import MeshError, Peer
from ._nesting import Producer, Producers

if TYPE_CHECKING:
    from ._flights import Flights
    from ._templates import Template

# The owner of values that belong to no decorated function. As a reader, it accepts any value.
ANY_OWNER = 0
# The warnings that are remembered, so that they are not logged again.
_WARNINGS_MAX = 256
# A few collisions are harmless, so a cache reports them only from this number on.
_COLLISIONS_MAX = 100
# The keys of one change whose order is checked. Those of a bulk invalidation are alike.
_TARGETS_MAX = 16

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
        self.decode: Callable[[bytes], object] | None = None
        if options.copy:
            # Most workers do not need this module.
            import pickle

            self.decode = pickle.loads
        self.store = _native.Store(name, options, is_bypassed, self.decode)
        # For each shape of key template: the template, and the name and file of its function.
        self.functions: dict[tuple[str, ...], tuple[Template, str, str]] = {}
        self.producers = Producers(name)
        self.hedges = Hedges()
        # The monotonic time from which serving an expired value is logged again.
        self.next_warning_at = 0.0
        self._collisions = 0

    def open(self, missed: str | None = None) -> "Flights | None":
        """Joins the mesh if necessary. Returns None while this process must not store values.

        `missed` is a key that the caller did not find, and that a new table has yet to count.
        """
        peer = _peer.start() if _peer.may_cache() else None
        if not isinstance(peer, Peer):
            return None
        flights = self.attach(peer, missed)
        return None if peer.problem else flights

    def attach(self, peer: Peer, missed: str | None = None) -> "Flights":
        """Creates the table in `peer` if necessary, and returns its loads in flight."""
        state: _peer.PeerState = peer.state
        if (flights := state.flights.get(self.store)) is None:
            self.store.attach(peer)
            flights = state.flights.setdefault(self.store, {})
            if missed is not None:
                self.store.get(missed, ANY_OWNER, None)
        return flights

    def count_collision(self) -> None:
        """Counts a miss of a key that has the result of a different call."""
        self._collisions += 1
        if self._collisions == _COLLISIONS_MAX:
            warn_once(
                f"different calls have one key in the cache {self.name!r}, and replace each "
                "other's results; give each function a prefix, pass equal arguments in one form, "
                "or use a key function"
            )

    def stats(self) -> dict[str, int]:
        """Returns the counters of this process's table, or none if it has no peer."""
        self.open()
        if not (peer := _native.running_peer()):
            return {}
        self.attach(peer)
        return self.store.stats()


class Change:
    """The invalidation of some keys, of a tag, or else of a whole table."""

    __slots__ = ("keys", "number", "producer", "published_at", "table", "tag")

    def __init__(
        self,
        table: Table,
        keys: Sequence[str] | None = None,
        tag: str | None = None,
        producer: Producer | None = None,
    ) -> None:
        self.table, self.keys, self.tag, self.producer = table, keys, tag, producer
        self.number, self.published_at = next(sequence), 0.0

    def targets(self) -> Iterator[tuple[str, set[Producer]]]:
        """Yields the tag or the first keys, each with the producers that it may affect."""
        producers = self.table.producers
        if self.keys is None:
            yield self.tag or "", producers.of_tag(self.tag)
        for key in (self.keys or ())[:_TARGETS_MAX]:
            yield key, {self.producer} if self.producer else producers.of_key(key)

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
        elif self.tag is not None:
            store.invalidate_tag(self.tag, is_in_doubt)
        else:
            store.invalidate_all(is_in_doubt)


@functools.lru_cache(_WARNINGS_MAX)
def warn_once(message: str) -> None:
    """Logs a warning about the application's code, which would otherwise recur with each call."""
    _peer.logger.warning("%s", message)

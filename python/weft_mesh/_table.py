"""The entries of one named cache, in whichever peer this process currently has."""

import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from . import _counts, _native, _peer
from ._counts import Counts, Stats
from ._hedges import Hedges
from ._keys import alias
from ._native import Guard, MeshError, Peer

# The owner of values that belong to no decorated function. As a reader, it accepts any value.
ANY_OWNER = 0
# The warnings that are remembered, so that they are not logged again.
_WARNINGS_MAX = 256
# A few collisions are harmless, so a cache reports them only from this number on.
_COLLISIONS_MAX = 100
# A peer of 0.1.3 remembers an intent only for its `repeat_after`. An intent of this age, or of a
# quarter of that delay, is therefore sent again before the commit.
INTENT_AGE_MAX_S = 1.0

# Caches live as long as the process.
tables: dict[str, "Table"] = {}
# Orders the events of this process.
sequence = itertools.count(1)


class Options(NamedTuple):
    """The settings of a cache. Durations are in seconds. `repeat_after=None` is the default."""

    capacity: int
    ttl: float | None
    max_staleness: float | None
    copy: bool
    repeat_after: float | None
    grace: float | None


class Table:
    """A native store, and its connection to the peer."""

    def __init__(
        self,
        name: str,
        options: Options,
        is_bypassed: Callable[..., bool],
        *,
        has_default_repeat: bool,
    ) -> None:
        self.name, self.options = name, options
        if options.repeat_after is None and not has_default_repeat:
            options = options._replace(repeat_after=0)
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
            self.store.attach(peer, state.detector.settings.is_test)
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
    """The invalidation of some keys, of a tag, or else of a whole table.

    While a commit may need it, it has guards. Each tells other processes to publish it if this one
    dies, and removes the values that were loaded during it when it ends.
    """

    __slots__ = (
        "_guards",
        "_tracker",
        "has_failed",
        "held_at",
        "holders",
        "keys",
        "number",
        "table",
        "tag",
    )

    def __init__(
        self, table: Table, keys: Sequence[str] | None = None, tag: str | None = None
    ) -> None:
        self.table, self.keys, self.tag = table, keys, tag
        self.number, self.held_at = next(sequence), 0.0
        # The serial numbers of the transactions that share the guards.
        self.holders: set[int] = set()
        # Whether one of them was rolled back, or has an unknown outcome.
        self.has_failed = False
        self._guards: list[Guard] = []
        # The peer whose guards have seen every load since the change was declared.
        self._tracker: Peer | None = None

    def publish(self, *, is_in_doubt: bool = False) -> Peer:
        """Applies the invalidation here and queues it for the other processes, without waiting.

        If its commit is in doubt, the peer publishes it again for the next 36 seconds.
        """
        self.has_failed |= is_in_doubt
        while True:
            peer = self._attach()
            try:
                self.table.store.invalidate(self.keys, self.tag, is_in_doubt)
                for tag in self._aliases():
                    self.table.store.invalidate(None, tag, is_in_doubt)
            except MeshError:
                # If the peer has just stopped, its successor publishes the invalidation.
                if _native.running_peer() is peer:
                    raise
            else:
                peer.state.has_unconfirmed = True
                return peer

    def hold(self) -> Guard:
        """Opens the intent of a change that is being declared, and returns its latest guard."""
        is_first = not self._guards
        guard = self.renew()
        if is_first:
            self._tracker = guard.peer
        return guard

    def renew(self) -> Guard:
        """Opens an intent unless the running peer has a recent one, and returns its latest guard.

        Older guards stay, because ending them would cause loads.
        """
        guards = self._guards
        if guards and guards[-1].peer is _native.running_peer() and not self._is_old():
            return guards[-1]
        peer, store = self._attach(), self.table.store
        guards.append(store.guard(peer, self.keys, self.tag))
        guards.extend(store.guard(peer, None, tag) for tag in self._aliases())
        self.held_at = _native.monotonic()
        return guards[-1]

    def release(self, holder: int | None = None) -> None:
        """Ends the guards with their last holder. Publish first, unless nothing has changed."""
        self.holders -= {holder}
        if not self.holders:
            guards, self._guards = self._guards, []
            self._tracker = None
            for guard in guards:
                guard.end(self.has_failed)

    def is_tracked(self) -> bool:
        """Returns whether ending the guards removes every value that may be uncommitted."""
        return _native.running_peer() in (None, self._tracker)

    def _attach(self) -> Peer:
        if running := _native.running_peer():
            # Other processes may already cache in a mesh of their own.
            running.leave_if_lost()
        if not isinstance(peer := _peer.start(), Peer):
            raise MeshError(f"cannot invalidate in other processes: {peer}")
        self.table.attach(peer)
        return peer

    def _aliases(self) -> Sequence[str]:
        return [alias(key) for key in self.keys] if self.keys and self.table.has_aliases else ()

    def _is_old(self) -> bool:
        age, delay = _native.monotonic() - self.held_at, self.table.options.repeat_after
        return age >= (min(INTENT_AGE_MAX_S, delay / 4) if delay else INTENT_AGE_MAX_S)


@functools.lru_cache(_WARNINGS_MAX)
def warn_once(message: str) -> None:
    """Logs a warning about the application's code, which would otherwise recur with each call."""
    _peer.logger.warning("%s", message)

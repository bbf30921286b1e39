"""The entries of one named cache, in whichever peer this process currently has."""

import pickle
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from . import _native, _peer
from ._async import to_thread
from ._loads import MISSING, Flights, Miss, encode
from ._native import MeshError, Peer

# The owner of values that belong to no decorated function. As a reader, it accepts any value.
ANY_OWNER = 0
# The limits of the wire protocol.
KEY_BYTES_MAX = 65_536
TAG_BYTES_MAX = 256
TAGS_MAX = 64

# Applies an invalidation to the store and queues it for the other processes.
Invalidation = Callable[[_native.Store], None]


@dataclass(frozen=True)
class Options:
    """The settings of a cache."""

    capacity: int
    ttl: timedelta | None
    max_staleness: timedelta | None
    copy: bool


class Table:
    """Loads and invalidations, for keys and tags that are already text."""

    def __init__(self, name: str, options: Options) -> None:
        self.options = options
        decode = pickle.loads if options.copy else None
        self.store = _native.Store(
            name, options.capacity, options.ttl, options.max_staleness, decode
        )
        # The function that has each shape of key template.
        self.functions: dict[tuple[str, ...], tuple[str, str]] = {}

    def open(self, missed: str | None = None) -> Flights | None:
        """Joins the mesh if necessary. Returns None while this process must not store values.

        `missed` is a key that the caller did not find, and that a new table has yet to count.
        """
        peer = None if _peer.is_exiting() else _peer.start()
        if not isinstance(peer, Peer):
            return None
        flights = self._attach(peer, missed)
        return None if peer.problem else flights

    def load(self, key: str, owner: int, tags: Sequence[str], loader: Callable[[], Any]) -> Any:
        """Handles a miss."""
        if miss := self._miss(key, owner, tags):
            return miss.load(loader)
        return self._checked(key, loader())

    async def get_or_load_async(
        self,
        key: str,
        owner: int,
        tags: Callable[[], Sequence[str]],
        loader: Callable[[], Awaitable[Any]],
    ) -> Any:
        """Looks a key up, and handles a miss."""
        if (value := self.store.get(key, owner, MISSING)) is not MISSING:
            return value
        if miss := self._miss(key, owner, tags()):
            return await miss.load_async(loader)
        return self._checked(key, await loader())

    def invalidate(self, invalidation: Invalidation) -> None:
        """Publishes an invalidation, and waits until another process has it."""
        _peer.hand_over(self._publish(invalidation))

    async def invalidate_async(self, invalidation: Invalidation) -> None:
        """Like `invalidate`. Cancelling it abandons only the wait."""
        await to_thread(_peer.hand_over, self._publish(invalidation))

    def stats(self) -> dict[str, int]:
        """Returns the counters of this process's table, or none if it has no peer."""
        self.open()
        return self.store.stats() if _native.running_peer() else {}

    def _miss(self, key: str, owner: int, tags: Sequence[str]) -> Miss | None:
        check_key(key)
        for tag in tags:
            check_tag(tag)
        flights = self.open(key)
        if flights is None:
            return None
        return Miss(self.store, flights, key, owner, tags, self.options.copy)

    def _checked(self, key: str, value: object) -> object:
        """Rejects the same values as a fill would, so that errors do not depend on the mesh."""
        encode(key, value, copies=self.options.copy)
        return value

    def _attach(self, peer: Peer, missed: str | None = None) -> Flights:
        state: _peer.PeerState = peer.state
        if (flights := state.flights.get(self.store)) is None:
            self.store.attach(peer)
            flights = state.flights.setdefault(self.store, {})
            if missed is not None:
                self.store.get(missed, ANY_OWNER, None)
        return flights

    def _publish(self, invalidation: Invalidation) -> Peer:
        if running := _native.running_peer():
            # Other processes may already cache in a mesh of their own.
            running.leave_if_lost()
        while isinstance(peer := _peer.start(), Peer):
            self._attach(peer)
            try:
                invalidation(self.store)
            except MeshError:
                # If the peer has just stopped, its successor publishes the invalidation.
                if _native.running_peer() is peer:
                    raise
            else:
                peer.state.has_unconfirmed = True
                return peer
        raise MeshError(f"cannot invalidate in other processes: {peer}")


def check_key(key: str) -> str:
    """Returns the key, or raises ValueError if it is too long."""
    if (size := len(key.encode())) > KEY_BYTES_MAX:
        raise ValueError(
            f"the key {key[:40]!r}... has {size} bytes, but the limit is {KEY_BYTES_MAX}; use a "
            "digest of it"
        )
    return key


def check_tag(tag: str) -> str:
    """Returns the tag, or raises ValueError if it is empty or too long."""
    if not 1 <= (size := len(tag.encode())) <= TAG_BYTES_MAX:
        raise ValueError(f"the tag {tag[:40]!r} has {size} bytes, not 1 to {TAG_BYTES_MAX}")
    return tag

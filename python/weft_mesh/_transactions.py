"""Keeps the old and the uncommitted data of database transactions out of the caches.

A transaction that has only read may see an old snapshot, so its fills use reservations from its
start. One that has written bypasses the caches, and publishes its invalidations again at its end.
"""

import contextlib
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar

from . import _native, _peer
from ._native import MeshError, Peer, Reservation
from ._table import Change, Table, sequence, tables, warn_once
from ._values import PLAIN_TYPES

# The invalidations that one transaction keeps. Beyond this, it empties their caches instead.
PENDING_MAX = 10_000
# An invalidation of this age, or of a quarter of `repeat_after`, is announced again at the commit.
ANNOUNCEMENT_AGE_MAX_S = 1.0
# A snapshot that has kept this many results from being stored is reported.
_REFUSALS_MAX = 100

# Waits until another process has the peer's invalidations.
Wait = Callable[[Peer], None]

# Each takes an argument of a call, and calls `use` on any transaction that it belongs to.
argument_hooks: list[Callable[[object], None]] = []

# The references are weak, so that a transaction ends with a connection that is dropped unclosed.
_entered: ContextVar[tuple["weakref.ref[Transaction]", ...]] = ContextVar(
    "weft_mesh_transactions", default=()
)
_reads: ContextVar["Reads | None"] = ContextVar("weft_mesh_reads", default=None)


class Snapshot:
    """A reservation in each cache, from before a transaction's first read.

    It has none if that read may already have happened, or if the process was not caching.
    """

    __slots__ = ("_peer", "_refusals", "_reservations", "number")

    def __init__(self, *, is_late: bool = False) -> None:
        self._peer, self._reservations, self._refusals = _native.running_peer(), {}, 0
        if self._peer and not (is_late or self._peer.problem):
            for table in list(tables.values()):
                # A cache that cannot be created must not fail an unrelated transaction.
                with contextlib.suppress(ValueError):
                    table.attach(self._peer)
                    self._reservations[table] = table.store.reserve_any()
        # Taken last, so that the reservations precede the reads of anything with a higher number.
        self.number = 0 if is_late else next(sequence)

    def reserve(self, table: Table, key: str) -> Reservation | None:
        """Returns a reservation that is as old as the snapshot."""
        reservations = self._reservations.get(table)
        is_valid = self._peer is _native.running_peer()
        return reservations.of(key) if reservations and is_valid else None

    def count_refusal(self, table: Table) -> None:
        """Reports a transaction that stays open for so long that it defeats a cache."""
        self._refusals += 1
        if self._refusals == _REFUSALS_MAX:
            warn_once(
                f"the cache {table.name!r} has refused {_REFUSALS_MAX} results of one transaction "
                "or session, which began before their invalidation or before this process joined; "
                "end it sooner, or call `weft_mesh.ready()` before it"
            )


class Transaction:
    """The state of one transaction. `is_block` marks one that only a `with` block describes."""

    is_open, has_written = True, False

    def __init__(self, snapshot: Snapshot | None, *, is_block: bool = False) -> None:
        self.snapshot, self.is_block = snapshot, is_block
        self.number = snapshot.number if snapshot else next(sequence)
        self.pending: set[Change] = set()

    def __del__(self) -> None:
        self._close()

    def enter(self) -> None:
        """Applies the transaction to the later calls of this thread, task or greenlet."""
        if weakref.ref(self) not in _entered.get():
            _entered.set(tuple(map(weakref.ref, [*entered(), self])))

    def use(self, *, writes: bool = False) -> None:
        """Records that the caller, and any load that it is running, uses the transaction."""
        if writes and not self.has_written:
            _native.count_writers(1)
            self.has_written = True
        if self.has_written:
            self.enter()
        if reads := _reads.get():
            reads.add([self], self.snapshot)

    def defer(self, changes: Iterable[Change]) -> None:
        """Publishes the changes again when the transaction ends."""
        self.pending.update(changes)
        if len(self.pending) > PENDING_MAX:
            affected = {change.table for change in self.pending.copy()}
            # With one round per cache, each is emptied after those that its loaders read.
            self.pending = {Change(table) for _ in affected for table in affected}

    @contextlib.contextmanager
    def committing(self, wait: Wait) -> Iterator[None]:
        """Surrounds the commit. Other processes get the changes first, in case this one dies."""
        if self.pending:
            is_old = any(map(_is_old, self.pending.copy()))
            if peer := self.publish() if is_old else _native.running_peer():
                wait(peer)
        try:
            yield
        except BaseException:
            # The database may still commit.
            self.publish(is_in_doubt=True)
            raise

    def end(self) -> Peer | None:
        """Publishes the changes. Returns the peer if the caller must wait for their delivery."""
        self._close()
        try:
            return self.publish()
        except BaseException:
            # A timeout's signal handler can interrupt the first attempt.
            self.publish()
            raise

    def publish(self, *, is_in_doubt: bool = False) -> Peer | None:
        """Publishes in the application's order, which puts inner caches before outer ones."""
        peer = None
        try:
            for change in sorted(self.pending, key=lambda it: it.number):
                peer = change.publish(is_in_doubt=is_in_doubt)
        except MeshError as error:
            # An exception would skip the application's callbacks, and could not undo the commit.
            _peer.logger.error("caches may keep old values after a transaction: %s", error)
        return peer

    def _close(self, count_writers: Callable[[int], None] = _native.count_writers) -> None:
        # The default argument outlives this module's globals, when the interpreter exits.
        was_open, self.is_open = self.is_open, False
        if was_open and self.has_written:
            count_writers(-1)


class Reads:
    """The transactions in which a load reads. Create it after the load's own reservation."""

    __slots__ = ("_enclosing", "_number", "_transactions", "is_stale", "snapshot")

    def __init__(self) -> None:
        self._number, self._enclosing = next(sequence), _reads.get()
        self._transactions: set[Transaction] = set()
        # The oldest one, if it is older than the load.
        self.snapshot: Snapshot | None = None
        # Whether the load has used an expired value.
        self.is_stale = False
        for transaction in entered():
            self.add([transaction], transaction.snapshot)

    def begin(self) -> None:
        """Records the transactions that the caller uses from now on."""
        _reads.set(self)

    def end(self) -> None:
        """Passes everything on to the load that has called this one."""
        _reads.set(enclosing := self._enclosing)
        if enclosing:
            enclosing.add(self._transactions, self.snapshot)
            enclosing.is_stale |= self.is_stale
            self._enclosing = None

    def add(self, transactions: Iterable[Transaction], snapshot: Snapshot | None) -> None:
        """Records that the load has read in these transactions."""
        for transaction in list(transactions):
            if transaction not in self._transactions:
                self._transactions -= self._finished()
                self._transactions.add(transaction)
        if snapshot and snapshot.number < (self.snapshot.number if self.snapshot else self._number):
            self.snapshot = snapshot

    def is_storable(self) -> bool:
        """Returns False if the result may contain uncommitted or expired data."""
        has_written = (it.has_written for it in self._transactions - self._finished())
        return not (self.is_stale or (self._transactions and any(has_written)))

    def _finished(self) -> set[Transaction]:
        """Returns those that the loader has both begun and ended, as it does for any caller."""
        ended = (it for it in self._transactions.copy() if not it.is_open)
        return {it for it in ended if it.number > self._number}


def entered() -> list[Transaction]:
    """Returns the open transactions of this thread, task or greenlet, oldest first."""
    return [it for reference in _entered.get() if (it := reference()) and it.is_open]


def use_arguments(arguments: Iterable[object]) -> None:
    """Records that the caller uses the transactions to which its arguments belong."""
    for hook in argument_hooks:
        for argument in arguments:
            if type(argument) not in PLAIN_TYPES:
                hook(argument)


def has_written(
    instance: object = None,
    args: tuple[object, ...] | None = None,
    kwargs: dict[str, object] | None = None,
) -> bool:
    """Returns whether a call must bypass the caches."""
    # Another task or thread may have written through a session among the arguments.
    if argument_hooks and args is not None:
        use_arguments((instance, *args, *(kwargs or {}).values()))
    for reference in _entered.get():
        if (it := reference()) and it.is_open and it.has_written:
            return True
    return False


def note_stale_read() -> None:
    """Keeps the load that the caller is running, if any, from storing its result."""
    if reads := _reads.get():
        reads.is_stale = True


def defer(change: Change) -> None:
    """Adds a change to the caller's transactions that have written."""
    writers = [it for it in entered() if it.has_written]
    # Of nested blocks, the outermost ends last.
    outermost = next((it for it in writers if it.is_block), None)
    for transaction in writers:
        if transaction is outermost or not transaction.is_block:
            transaction.defer([change])


def publish(change: Change) -> Peer:
    """Publishes a change now, and again after the caller's uncommitted writes, without waiting."""
    defer(change)
    return change.publish()


def invalidate(change: Change) -> None:
    """Publishes a change, and waits until another process has it."""
    _peer.hand_over(publish(change))


async def invalidate_async(change: Change) -> None:
    """Like `invalidate`. Cancelling it abandons only the wait."""
    await _peer.hand_over_async(publish(change))


def _is_old(change: Change) -> bool:
    age, delay = _native.monotonic() - change.published_at, change.table.options.repeat_after
    return age >= ANNOUNCEMENT_AGE_MAX_S or (delay is not None and age >= delay.total_seconds() / 4)

"""Keeps the old and the uncommitted data of database transactions out of the caches.

A transaction that has only read may see an old snapshot, so its fills use reservations from its
start. One that has written bypasses the caches, and publishes its invalidations again at its end.
"""

import contextlib
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar

from . import _native, _nesting, _peer
from ._native import MeshError, Peer
from ._snapshots import Snapshot
from ._table import Change, Table, sequence, warn_once
from ._values import PLAIN_TYPES

# The invalidations that one transaction keeps. Beyond this, it empties their caches instead.
PENDING_MAX = 10_000
# An invalidation of this age, or of a quarter of `repeat_after`, is announced again at the commit.
ANNOUNCEMENT_AGE_MAX_S = 1.0
# A transaction in which this many calls have bypassed the caches is reported.
_BYPASSES_MAX = 1_000
# An outer function can be reloaded from an inner one whose change comes later. Each round of a
# transaction's changes therefore makes one more level of nesting fresh, whatever their order.
_ROUNDS_MAX = 4
# The SQLSTATEs of a serialization failure and a deadlock, after which the server has rolled back.
_ROLLBACK_STATES = ("40001", "40P01")

# Waits until another process has the peer's invalidations.
Wait = Callable[[Peer], None]

# Each takes an argument of a call, and calls `use` on any transaction that it belongs to.
argument_hooks: list[Callable[[object], None]] = []
# Each returns the transactions of the sessions that the caller has recently created or used, and
# calls `write` on those that have changes.
nearby_hooks: list[Callable[[], list["Transaction"]]] = []

# The references are weak, so that a transaction ends with a connection that is dropped unclosed.
_entered: ContextVar[tuple["weakref.ref[Transaction]", ...]] = ContextVar(
    "weft_mesh_transactions", default=()
)
_reads: ContextVar["Reads | None"] = ContextVar("weft_mesh_reads", default=None)
# Returns the state of the load that the caller is running, if any.
current_reads = _reads.get


class Transaction:
    """The state of one transaction. `is_block` marks one that only a `with` block describes."""

    is_open, has_written, has_connection = True, False, True
    bypasses = 0
    _writer: _native.Writer | None = None

    def __init__(self, snapshot: Snapshot | None, *, is_block: bool = False) -> None:
        self.snapshot, self.is_block = snapshot, is_block
        self.number = snapshot.number if snapshot else next(sequence)
        self.pending: set[Change] = set()

    def enter(self) -> None:
        """Applies the transaction to the later calls of this thread, task or greenlet."""
        if weakref.ref(self) not in _entered.get():
            _entered.set(tuple(map(weakref.ref, [*entered(), self])))

    def write(self) -> None:
        """Makes the caller bypass the caches until the transaction ends."""
        if not self.has_written:
            self.has_written, self._writer = True, _native.Writer()
        self.enter()

    def use(self, *, writes: bool = False) -> None:
        """Records that the caller, and any load that it is running, uses the transaction."""
        if writes or self.has_written:
            self.write()
        if reads := _reads.get():
            reads.has_source = True
            reads.add([self], self.snapshot)

    def defer(self, changes: Iterable[Change]) -> None:
        """Publishes the changes again when the transaction ends."""
        self.pending.update(changes)
        if len(self.pending) > PENDING_MAX:
            affected = {change.table for change in self.pending.copy()}
            # With one round per cache, each is emptied after those that its loaders read.
            self.pending = {Change(table) for _ in affected for table in affected}

    @contextlib.contextmanager
    def committing(self, wait: Wait, violation: type[Exception]) -> Iterator[None]:
        """Surrounds the commit. Other processes get the changes first, in case this one dies.

        `violation` is the ORM's exception for a constraint. Its other ones wrap the driver's.
        """
        if self.pending:
            is_old = any(map(_is_old, self.pending.copy()))
            if peer := self.publish() if is_old else _native.running_peer():
                wait(peer)
        try:
            yield
        except BaseException as error:
            state = getattr(error.__cause__, "sqlstate", getattr(error.__cause__, "pgcode", None))
            if not (isinstance(error, violation) or state in _ROLLBACK_STATES):
                # The database may still commit.
                self.publish(is_in_doubt=True)
            raise

    def end(self) -> Peer | None:
        """Publishes the changes. Returns the peer if the caller must wait for their delivery."""
        self.is_open, self._writer = False, None
        try:
            return self.publish()
        except BaseException:
            # A timeout's signal handler can interrupt the first attempt.
            self.publish()
            raise
        finally:
            _nesting.settle(target for it in self.pending.copy() for target in it.targets())

    def publish(self, *, is_in_doubt: bool = False) -> Peer | None:
        """Publishes in the application's order, and at the end in several rounds."""
        peer, changes = None, sorted(self.pending, key=lambda it: it.number)
        count = 1 if self.is_open else sum(len(it.keys or [it.tag]) for it in changes)
        try:
            for change in changes * min(count, _ROUNDS_MAX):
                peer = change.publish(is_in_doubt=is_in_doubt)
        except MeshError as error:
            # An exception would skip the application's callbacks, and could not undo the commit.
            _peer.logger.error("caches may keep old values after a transaction: %s", error)
        return peer


class Reads:
    """The transactions in which a load reads. Create it after the load's own reservation."""

    def __init__(self, arguments: Iterable[object], producer: _nesting.Producer) -> None:
        self.producer, self._number, self._enclosing = producer, next(sequence), _reads.get()
        self._transactions: set[Transaction] = set()
        # The oldest one, if it is older than the load.
        self.snapshot: Snapshot | None = None
        # Whether the load has used an expired value.
        self.is_stale = False
        # Whether it has been seen to use any transaction.
        self.has_source = False
        # The latest kinds of ORM objects whose transactions have been added.
        self.rows: tuple[object, ...] = ()
        # The identity of the connection on which it last asked the database about writes.
        self.probed = 0
        self._nearby = _nearby()
        for transaction in entered():
            self.add([transaction], transaction.snapshot)
        token = _reads.set(self)
        try:
            _use_arguments(arguments)
        finally:
            _reads.reset(token)

    def begin(self) -> None:
        """Records the transactions that the caller uses from now on."""
        _reads.set(self)

    def end(self) -> None:
        """Passes everything on to the load that has called this one."""
        _reads.set(enclosing := self._enclosing)
        if enclosing:
            enclosing.add(self._transactions, self.snapshot)
            enclosing.is_stale |= self.is_stale
            enclosing.has_source |= self.has_source
            self._enclosing = None

    def add(self, transactions: Iterable[Transaction], snapshot: Snapshot | None) -> None:
        """Records that the load has read in these transactions."""
        for transaction in list(transactions):
            if transaction not in self._transactions:
                self._transactions -= self._finished()
                self._transactions.add(transaction)
        if snapshot and snapshot.number < (self.snapshot.number if self.snapshot else self._number):
            self.snapshot = snapshot

    def add_nearby(self, table: Table) -> None:
        """Presumes that a finished load without a known source has used the caller's sessions.

        It may have reached their rows through a closure, or queried them in another thread.
        """
        for it in () if self.has_source else (*self._nearby, *_nearby()):
            self.add([it], it.snapshot if it.snapshot and it.snapshot.is_recent(table) else None)

    def has_connection(self) -> bool:
        """Returns whether the caller is in a transaction that occupies a connection."""
        return any(it.has_connection for it in (*self._transactions, *self._nearby))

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


def _use_arguments(arguments: Iterable[object]) -> None:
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
        _use_arguments((instance, *args, *(kwargs or {}).values()))
    for hook in nearby_hooks:
        hook()
    for reference in _entered.get():
        if (it := reference()) and it.is_open and it.has_written:
            return True
    return False


def count_bypass() -> None:
    """Reports a transaction that has written, and then stays open for many calls."""
    for transaction in entered():
        transaction.bypasses += transaction.has_written
        if transaction.bypasses == _BYPASSES_MAX:
            warn_once(
                f"{_BYPASSES_MAX} calls have bypassed the caches in one transaction that has "
                "written; commit it sooner, or make those calls before its first write"
            )


def note_stale_read() -> None:
    """Keeps the load that the caller is running, if any, from storing its result."""
    if reads := _reads.get():
        reads.is_stale = True


def defer(change: Change) -> None:
    """Adds a change to the caller's transactions, which may yet commit the data behind it."""
    _nearby()
    writers = [it for it in entered() if it.has_written or not it.is_block]
    # Of nested blocks, the outermost ends last.
    outermost = next((it for it in writers if it.is_block), None)
    for transaction in writers:
        if transaction is outermost or not transaction.is_block:
            transaction.defer([change])


def publish(change: Change) -> Peer:
    """Publishes a change now, and again after the caller's uncommitted writes, without waiting."""
    defer(change)
    peer = change.publish()
    if not any(it.pending for it in entered()):
        for text, producers in change.targets():
            _nesting.record(text, producers)
    return peer


def invalidate(change: Change) -> None:
    """Publishes a change, and waits until another process has it."""
    _peer.hand_over(publish(change))


async def invalidate_async(change: Change) -> None:
    """Like `invalidate`. Cancelling it abandons only the wait."""
    await _peer.hand_over_async(publish(change))


def _nearby() -> list[Transaction]:
    return [transaction for hook in nearby_hooks for transaction in hook()]


def _is_old(change: Change) -> bool:
    age, delay = _native.monotonic() - change.published_at, change.table.options.repeat_after
    return age >= ANNOUNCEMENT_AGE_MAX_S or (delay is not None and age >= delay / 4)

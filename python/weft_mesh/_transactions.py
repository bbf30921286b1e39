"""Keeps the old and the uncommitted data of database transactions out of the caches.

A transaction that has only read may see an old snapshot, so its fills use reservations from its
start. One that has written bypasses the caches, and publishes its invalidations after its commit.
One that is *in doubt* has run a query that can write, and its database is asked at a cached call.
"""

import contextlib
import operator
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Protocol

from . import _native, _peer
from ._native import Guard, MeshError, Peer
from ._snapshots import Snapshot
from ._table import Change, sequence, warn_once

PLAIN_TYPES = frozenset({type(None), bool, bytes, dict, float, int, list, str, tuple})
# The invalidations that one transaction keeps. Beyond this, it empties their caches instead.
PENDING_MAX = 10_000
# An outer function can be reloaded from an inner one whose change comes later. Each round of a
# transaction's changes therefore makes one more level of nesting fresh, whatever their order.
_ROUNDS_MAX = 4
# The SQLSTATEs of a serialization failure and a deadlock, after which the server has rolled back.
_ROLLBACK_STATES = ("40001", "40P01")

_IS_OPEN = operator.attrgetter("is_open")
# The levels of doubt. Either is settled before a fill, and the second also before a hit.
ABOUT_UNSEEN, ABOUT_ROUTINE = 1, 2

# Waits until another process has a guard's intent.
Wait = Callable[[Peer, Guard], None]

# Each takes an argument of a call, and calls `use` on any transaction that it belongs to.
argument_hooks: list[Callable[[object], None]] = []
# Each returns the transactions of the sessions that the caller has recently created or used, and
# calls `write` on those that have changes.
nearby_hooks: list[Callable[[], list["Transaction"]]] = []

# The references are weak, so that a transaction ends with a connection that is dropped unclosed.
_entered: ContextVar[tuple["weakref.ref[Transaction]", ...]] = ContextVar(
    "weft_mesh_transactions", default=()
)
current_load: ContextVar["Load | None"] = ContextVar("weft_mesh_reads", default=None)


class Load(Protocol):
    """What a running load records. See `_reads.Reads`."""

    number: int
    used: set["Transaction"]
    is_dependent: bool
    is_stale: bool
    rows: tuple[object, ...]

    def add(self, transactions: Iterable["Transaction"], snapshot: Snapshot | None) -> None:
        """Records that the load has read in these transactions."""


class Transaction:
    """The state of one transaction. `is_block` marks one that only a `with` block describes."""

    is_open, has_written, has_connection = True, False, True
    doubt = 0
    # Whether some of its writes could outlast a rollback.
    may_have_committed = False
    # Whether its invalidations may be for an earlier commit, and so cannot wait for its own.
    is_after_commit = False
    # Whether the database has refused a probe, so that no query can read the transaction's writes.
    is_aborted = False
    # Whether only a coroutine can use its connection.
    is_async = False
    # The process, thread and task of the latest doubt. Each doubt has a new tuple.
    _doubter: tuple[object, ...] = (None,)
    _writer: _native.Writer | None = None

    def __init__(self, snapshot: Snapshot | None, *, is_block: bool = False) -> None:
        self.snapshot, self.is_block = snapshot, is_block
        self.number = snapshot.number if snapshot else next(sequence)
        self.pending: set[Change] = set()
        self._reference, self.serial = weakref.ref(self), next(sequence)

    def enter(self) -> None:
        """Applies the transaction to the later calls of this thread, task or greenlet."""
        if self._reference not in (references := _entered.get()):
            # Every transaction runs this, so it avoids the Python calls of `entered`.
            others = filter(None, map(weakref.ref.__call__, references))
            _entered.set((*map(weakref.ref, filter(_IS_OPEN, others)), self._reference))

    def write(self) -> None:
        """Makes the caller bypass the caches until the transaction ends."""
        if not self.has_written:
            self.has_written, self.doubt = True, 0
            self._writer = _native.Writer() if self.is_open else None
        self.enter()

    def suspect(self, level: int) -> None:
        """Records a query that may have written."""
        self.doubt, self._doubter = max(self.doubt, level), _caller()
        if level == ABOUT_ROUTINE:
            self._writer = self._writer or _native.Writer()
            self.enter()

    def may_have_written(self) -> bool:
        """Returns whether its data must be kept out of the caches."""
        return self.has_written or (self.doubt == ABOUT_ROUTINE and self._doubter[0] == os.getpid())

    def forbids_hits(self, *, can_await: bool = True) -> bool:
        """Returns whether a query of the caller could return uncommitted data."""
        is_readable = not self.is_aborted and (can_await or not self.is_async)
        return self.has_written or (is_readable and self.may_have_written())

    def may_ask(self, *, is_used: bool = False) -> bool:
        """A caller that has only inherited the transaction could disturb its owner's statements."""
        if not (self.doubt and self.is_open):
            return False
        return self._doubter[0] == os.getpid() if is_used else self._doubter == _caller()

    def ask(self) -> bool | None:
        """Returns whether the database has seen a write, or None if it cannot be asked now."""

    def settle(self) -> None:
        """Ends the doubt if possible. See `may_ask`."""
        doubter = self._doubter
        if has_written := self.ask():
            self.write()
        elif has_written is not None and doubter is self._doubter and not self.has_written:
            self.doubt, self._writer = 0, None

    async def settle_async(self) -> None:
        """Like `settle`, for a caller that can await an asynchronous driver."""
        self.settle()

    def use(self, *, writes: bool = False) -> None:
        """Records that the caller, and any load that it is running, uses the transaction."""
        if writes:
            self.write()
        elif self._writer:
            self.enter()
        if load := current_load.get():
            load.is_dependent = True
            load.used.add(self)
            load.add([self], self.snapshot)

    def defer(self, changes: Iterable[Change]) -> None:
        """Publishes the changes after the commit."""
        added, replaced = set(changes) - self.pending, set[Change]()
        self.pending.update(added)
        if len(self.pending) > PENDING_MAX:
            replaced = self.pending
            affected = {change.table for change in replaced.copy()}
            # With one round per cache, each is emptied after those that its loaders read.
            added = {Change(table) for _ in affected for table in affected}
            self.pending = added.copy()
        for change in added:
            change.holders.add(self.serial)
            # A block can commit at any time. Its end reports the error.
            if self.is_block:
                with contextlib.suppress(MeshError):
                    change.hold()
        for change in replaced:
            change.release(self.serial)

    def release(self) -> None:
        """Gives up the changes, which have been published, undone or passed on."""
        changes, self.pending = self.pending, set()
        for change in changes:
            change.release(self.serial)

    def succeed(self, last: "Transaction") -> None:
        """Takes over the changes that were made for this transaction before it began."""
        last.is_open = False
        if last.pending:
            self.is_after_commit = True
            self.defer(last.pending)
            last.release()

    def commit(self, commit: Callable[[], object], wait: Wait, violation: type[Exception]) -> None:
        """Calls `commit`. Another process gets the intents first, in case this one dies.

        `violation` is the ORM's exception for a constraint. Its other ones wrap the driver's.
        """
        if self.pending and (guard := self._renew()):
            wait(guard.peer, guard)
        had_committed, self.may_have_committed = self.may_have_committed, True
        try:
            commit()
        except BaseException as error:
            state = getattr(error.__cause__, "sqlstate", getattr(error.__cause__, "pgcode", None))
            if isinstance(error, violation) or state in _ROLLBACK_STATES:
                self.may_have_committed = had_committed
            else:
                # The database may still commit.
                self.publish(is_in_doubt=True)
            raise
        self.doubt = 0

    def end(self, *, is_rolled_back: bool = False) -> Peer | None:
        """Publishes the changes, unless a rollback has undone the writes behind them.

        Returns the peer if the caller must wait for their delivery.
        """
        self.is_open, self._writer = False, None
        if not self.pending:
            return None
        for change in self.pending.copy():
            change.has_failed |= is_rolled_back
        if is_rolled_back and not self.may_have_committed:
            may_be_cached = self.has_written or self.doubt
            for change in self.pending.copy():
                # Without a guard, only an invalidation removes the uncommitted rows.
                if change.is_tracked() or not may_be_cached:
                    self.pending.discard(change)
                    change.release(self.serial)
        try:
            return self.publish()
        except BaseException:
            # A timeout's signal handler can interrupt the first attempt.
            self.publish()
            raise

    def publish(self, *, is_in_doubt: bool = False) -> Peer | None:
        """Publishes in the application's order, and at the end in several rounds."""
        peer, changes = None, sorted(self.pending, key=lambda it: it.number)
        count = 1 if self.is_open else sum(len(it.keys or [it.tag]) for it in changes)
        try:
            for change in changes * min(count, _ROUNDS_MAX):
                peer = change.publish(is_in_doubt=is_in_doubt)
        except MeshError as error:
            _log_failure(error)
        else:
            if not self.is_open:
                self.release()
        return peer

    def _renew(self) -> Guard | None:
        """Makes every intent current, and returns the guard that was opened last."""
        changes = self.pending.copy()
        try:
            guards = {change: change.renew() for change in changes}
            return guards[max(changes, key=lambda change: change.held_at)]
        except MeshError as error:
            _log_failure(error)
            return None


def entered() -> list[Transaction]:
    """Returns the open transactions of this thread, task or greenlet, oldest first."""
    return [it for reference in _entered.get() if (it := reference()) and it.is_open]


def nearby() -> list[Transaction]:
    """Returns the transactions of the sessions that the caller has recently created or used."""
    return [transaction for hook in nearby_hooks for transaction in hook()]


def use_arguments(arguments: Iterable[object]) -> None:
    """Records that the caller uses the transactions to which its arguments belong."""
    for hook in argument_hooks:
        for argument in arguments:
            if type(argument) not in PLAIN_TYPES:
                hook(argument)


def has_written(
    is_independent: bool = False,
    instance: object = None,
    args: tuple[object, ...] | None = None,
    kwargs: dict[str, object] | None = None,
) -> bool:
    """Returns whether a call must bypass the caches. Only a block affects an independent one."""
    if not is_independent:
        # Another task or thread may have written through a session among the arguments.
        if argument_hooks and args is not None:
            use_arguments((instance, *args, *(kwargs or {}).values()))
        for hook in nearby_hooks:
            hook()
    for reference in _entered.get():
        it = reference()
        if it and it._writer and (it.is_block or not is_independent) and it.forbids_hits():
            note_dependence()
            return True
    return False


def settle_own() -> bool:
    """Settles the doubts that the caller has raised. Returns whether it can now have hits."""
    for transaction in entered():
        if transaction.may_ask():
            transaction.settle()
    return not has_written()


def note_dependence() -> None:
    """Records that the load that the caller is running, if any, may depend on a database."""
    if load := current_load.get():
        load.is_dependent = True


def report(cause: str) -> None:
    """Warns of an untracked transaction, unless the caller is in a block or has written."""
    if not (has_written() or any(it.is_block for it in entered())):
        warn_once(
            f"{cause}, so old or uncommitted rows could be cached; put writes in a `changing` "
            "block and other transactions in `snapshot`, in the thread or task that runs them"
        )


def defer(change: Change) -> None:
    """Adds a change to the caller's transactions, which may yet commit the data behind it."""
    nearby()
    writers = [it for it in entered() if it.has_written or not it.is_block]
    # Of nested blocks, the outermost ends last.
    outermost = next((it for it in writers if it.is_block), None)
    for transaction in writers:
        if transaction is outermost or not transaction.is_block:
            transaction.defer([change])


def publish(change: Change) -> Peer:
    """Publishes a change now, and again if the caller's transactions commit, without waiting."""
    defer(change)
    return change.publish()


def invalidate(change: Change) -> None:
    """Publishes a change, and waits until another process has it."""
    _peer.hand_over(publish(change))


async def invalidate_async(change: Change) -> None:
    """Like `invalidate`. Cancelling it abandons only the wait."""
    await _peer.hand_over_async(publish(change))


def _caller() -> tuple[object, ...]:
    asyncio = sys.modules.get("asyncio")
    loop = getattr(asyncio, "_get_running_loop", lambda: None)()
    return os.getpid(), threading.get_ident(), asyncio and loop and id(asyncio.current_task(loop))


def _log_failure(error: MeshError) -> None:
    # An exception would skip the application's callbacks, and could not undo the commit.
    _peer.logger.error("caches may keep old values after a transaction: %s", error)

"""The transactions in which a load reads, which decide whether its result can be stored.

A load is *independent* of all transactions if its key contains everything that it was given, and it
uses no database and no cached result that does. Even a transaction that has written shares those.
"""

from collections.abc import Callable, Iterable

from . import _native
from ._snapshots import Snapshot
from ._table import Table, sequence
from ._transactions import Transaction, current_load, entered, nearby, use_arguments

# The loads that are running in this process.
running: set[int] = set()
# Each is called after `running` has changed.
load_hooks: list[Callable[[], None]] = []


class Reads:
    """Create it after the load's own reservation. `is_keyed` loads may be independent."""

    # The oldest one, if it is older than the load.
    snapshot: Snapshot | None = None
    # A transaction that is too old for the cache, and for which alone the result is stored.
    scope: Transaction | None = None
    # Distinguishes the owner of such a result.
    mask = 0
    # Whether the load has used an expired value.
    is_stale = False
    # Whether it has used a database or a result that may have come from one.
    is_dependent = False
    # Known when the loader has returned.
    is_independent = False
    # The latest kinds of ORM objects whose transactions have been added.
    rows: tuple[object, ...] = ()

    def __init__(self, arguments: Iterable[object], *, is_keyed: bool) -> None:
        self.number, self._enclosing = next(sequence), current_load.get()
        self._transactions: set[Transaction] = set()
        # Those that the load has been seen to use, or has among its inputs.
        self.used: set[Transaction] = set()
        self._nearby = nearby()
        for transaction in entered():
            self.add([transaction], transaction.snapshot)
            # Nothing sees the statements of a block.
            is_keyed &= not transaction.is_block
        token = current_load.set(self)
        try:
            use_arguments(arguments)
        finally:
            current_load.reset(token)
        self.is_dependent |= not is_keyed
        # A hit runs no Python code, except for a writer, so any thread's could be the load's.
        is_writer = any(it.has_written for it in entered())
        self._hits = None if is_writer else _native.dependent_hits()

    def begin(self) -> None:
        """Records the transactions that the caller uses from now on."""
        current_load.set(self)
        running.add(self.number)
        for hook in load_hooks:
            hook()

    def end(self) -> None:
        """Passes everything on to the load that has called this one."""
        running.discard(self.number)
        for hook in load_hooks:
            hook()
        enclosing, self._enclosing = self._enclosing, None
        # The garbage collector closes an abandoned coroutine in an unrelated context.
        if current_load.get() is self:
            current_load.set(enclosing)
        if enclosing:
            enclosing.add(self._transactions, self.snapshot)
            enclosing.is_stale |= self.is_stale
            enclosing.used |= self.used

    def add(self, transactions: Iterable[Transaction], snapshot: Snapshot | None) -> None:
        """Records that the load has read in these transactions."""
        for transaction in list(transactions):
            if transaction not in self._transactions:
                self._transactions -= (finished := self._finished())
                self.used -= finished
                self._transactions.add(transaction)
        if snapshot and snapshot.number < (self.snapshot.number if self.snapshot else self.number):
            self.snapshot = snapshot

    def choose_scope(self, table: Table) -> Transaction | None:
        """Returns the caller's transaction, if it began before this process could cache."""
        known = (*self._transactions, *(() if self.used else self._nearby))
        oldest = min((it for it in known if it.snapshot), key=lambda it: it.number, default=None)
        if oldest and oldest.snapshot and oldest.snapshot.is_late(table):
            # A call that is given the session must not share with one that is only near it.
            self.scope, self.mask = oldest, hash(f"{oldest.serial} {bool(self.used)}") % 2**64
        return self.scope

    def in_doubt(self) -> list[Transaction]:
        """Returns those that the caller must settle, before it takes a hit or makes a fill."""
        return [it for it in self._transactions.copy() if it.may_ask(is_used=it in self.used)]

    def forbids_hits(self, *, can_await: bool) -> bool:
        """Returns whether the loader would read uncommitted data, which no cache has."""
        return any(it.forbids_hits(can_await=can_await) for it in self._relevant())

    def finish(self, table: Table) -> None:
        """Follows the loader, and decides whether it was independent."""
        if not self.is_dependent and self._hits in (None, _native.dependent_hits()):
            self._transactions, self.snapshot, self.is_independent = set(), None, True
        elif not self.used:
            # It may have reached their rows by an unknown route, or queried them in another thread.
            for it in (presumed := (*self._nearby, *nearby())):
                self.add(
                    [it], it.snapshot if it.snapshot and it.snapshot.is_recent(table) else None
                )
            self.used.update(presumed)

    def has_connection(self) -> bool:
        """Returns whether the caller is in a transaction that occupies a connection."""
        return any(it.has_connection for it in (*self._transactions, *self._nearby))

    def has_written(self) -> bool:
        """Returns whether the result may contain uncommitted data."""
        return bool(self._transactions) and any(
            it.may_have_written() for it in self._relevant() - self._finished()
        )

    def _relevant(self) -> set[Transaction]:
        """Omits the doubts of another thread or task, whose connection this load does not use."""
        known = self._transactions.copy()
        return {it for it in known if it.has_written or it in self.used or it.may_ask()}

    def _finished(self) -> set[Transaction]:
        """Returns those that the loader has both begun and ended, as it does for any caller."""
        ended = (it for it in self._transactions.copy() if not it.is_open)
        return {it for it in ended if it.number > self.number}


def note_stale_read() -> None:
    """Keeps the load that the caller is running, if any, from storing its result."""
    if reads := current_load.get():
        reads.is_stale = True

"""The `with` blocks that describe the transactions of any database driver."""

from dataclasses import dataclass, field

from . import _peer, _transactions
from ._native import Guard, Peer
from ._snapshots import Snapshot
from ._table import Change, tables, warn_once
from ._transactions import Transaction


@dataclass
class Write:
    """The write of an open `changing` block."""

    _is_cancelled: bool = field(default=False, init=False, repr=False)

    def cancel(self) -> None:
        """Declares that the block has changed nothing, so that its end invalidates nothing.

            with users.changing(42) as write:
                try:
                    db.execute("UPDATE ...")
                except DatabaseError:
                    write.cancel()
                    db.rollback()
                    raise
                db.commit()

        Call it inside the block, and only if no commit was sent: a commit that raises, or a
        statement in autocommit mode that does, may still take effect.
        """
        self._is_cancelled = True


class _Block:
    """A transaction that lasts for a `with` block."""

    _transaction: Transaction | None = None

    def _open(self, transaction: Transaction) -> None:
        if self._transaction:
            raise RuntimeError("this block is already open; call `changing` or `snapshot` again")
        self._transaction = transaction
        transaction.enter()

    def _close(self) -> Transaction | None:
        transaction, self._transaction = self._transaction, None
        if transaction and transaction not in _transactions.entered():
            warn_once(
                "a `changing` or `snapshot` block ended in another context than it began in, so "
                "calls inside it may have cached old or uncommitted data; in FastAPI, open it in "
                "the endpoint or in an `async def` dependency"
            )
        return transaction


class Changing(_Block):
    """The result of `changing`."""

    _write: Write

    def __init__(self, change: Change) -> None:
        self._change = change

    def __enter__(self) -> Write:
        self._open(transaction := Transaction(None, is_block=True))
        try:
            guard = self._begin(transaction)
            _peer.hand_over(guard.peer, guard)
        except BaseException:
            self._abandon(transaction)
            raise
        return self._write

    def __exit__(self, kind: object, _error: object, _traceback: object) -> None:
        if peer := self._end(has_failed=kind is not None):
            _peer.hand_over(peer)

    async def __aenter__(self) -> Write:
        self._open(transaction := Transaction(None, is_block=True))
        try:
            guard = self._begin(transaction)
            await _peer.hand_over_async(guard.peer, guard)
        except BaseException:
            self._abandon(transaction)
            raise
        return self._write

    async def __aexit__(self, kind: object, _error: object, _traceback: object) -> None:
        # A coroutine that is being closed must not wait.
        if (peer := self._end(has_failed=kind is not None)) and kind is not GeneratorExit:
            await _peer.hand_over_async(peer)

    def _begin(self, transaction: Transaction) -> Guard:
        self._write = Write()
        transaction.use(writes=True)
        transaction.defer([self._change])
        # The block may commit a transaction that began before it.
        _transactions.defer(self._change)
        return self._change.hold()

    def _abandon(self, transaction: Transaction) -> None:
        """Ends a block whose body has not run."""
        self._transaction = None
        transaction.end(is_rolled_back=True)

    def _end(self, *, has_failed: bool) -> Peer | None:
        if not (transaction := self._close()):
            return None
        if self._write._is_cancelled:
            return transaction.end(is_rolled_back=True)
        # The block may have written in a transaction that commits after it.
        _transactions.defer(self._change)
        if has_failed:
            transaction.publish(is_in_doubt=True)
        return transaction.end()


class Reading(_Block):
    """The result of `snapshot`."""

    def __enter__(self) -> None:
        for table in list(tables.values()):
            table.open()
        self._open(transaction := Transaction(Snapshot(), is_block=True))
        transaction.use()

    def __exit__(self, _kind: object, _error: object, _traceback: object) -> None:
        if transaction := self._close():
            transaction.end()

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        self.__exit__(kind, error, traceback)


def snapshot() -> Reading:
    """Keeps a transaction from caching values that were invalidated after the block began.

        with weft.snapshot(), db.transaction():   # or `async with`
            user(db, 42)

    Enter it before the transaction's first query. Hits may be newer than the transaction's
    snapshot. The transactions of Django and SQLAlchemy do not need it.
    """
    return Reading()

"""The `with` blocks that describe the transactions of any database driver."""

from . import _native, _peer, _transactions
from ._native import Peer
from ._snapshots import Snapshot
from ._table import Change, tables, warn_once
from ._transactions import Transaction


class Block:
    """The result of `changing`, or without a change that of `snapshot`."""

    def __init__(self, change: Change | None) -> None:
        self._change = change
        self._transaction: Transaction | None = None

    def __enter__(self) -> None:
        if self._change:
            _transactions.invalidate(self._change)
        self._begin()

    def __exit__(self, kind: object, _error: object, _traceback: object) -> None:
        if peer := self._end(has_failed=kind is not None):
            _peer.hand_over(peer)

    async def __aenter__(self) -> None:
        if self._change:
            await _transactions.invalidate_async(self._change)
        self._begin()

    async def __aexit__(self, kind: object, _error: object, _traceback: object) -> None:
        # A coroutine that is being closed must not wait.
        if (peer := self._end(has_failed=kind is not None)) and kind is not GeneratorExit:
            await _peer.hand_over_async(peer)

    def _begin(self) -> None:
        if self._transaction:
            raise RuntimeError("this block is already open; call `changing` or `snapshot` again")
        if self._change:
            transaction = Transaction(None, is_block=True)
            transaction.defer([self._change])
        else:
            for table in list(tables.values()):
                table.open()
            transaction = Transaction(Snapshot(), is_block=True)
        self._transaction = transaction
        transaction.enter()
        transaction.use(writes=self._change is not None)

    def _end(self, *, has_failed: bool) -> Peer | None:
        transaction, self._transaction = self._transaction, None
        if not transaction:
            return None
        if transaction not in _transactions.entered():
            warn_once(
                "a `changing` or `snapshot` block ended in another context than it began in, so "
                "calls inside it may have cached old or uncommitted data; in FastAPI, open it in "
                "the endpoint or in an `async def` dependency"
            )
        if self._change:
            _warn_if_late(self._change)
            # The block may have written in a transaction that commits after it.
            _transactions.defer(self._change)
        if has_failed:
            transaction.publish(is_in_doubt=True)
        return transaction.end()


def snapshot() -> Block:
    """Keeps a transaction from caching values that were invalidated after the block began.

        with weft.snapshot(), db.transaction():   # or `async with`
            user(db, 42)

    Enter it before the transaction's first query. Hits may be newer than the transaction's
    snapshot. The transactions of Django and SQLAlchemy do not need it.
    """
    return Block(None)


def _warn_if_late(change: Change) -> None:
    delay = change.table.options.repeat_after
    if delay and _native.monotonic() - change.published_at > delay:
        warn_once(
            f"a `changing` block took longer than the `repeat_after` of the cache "
            f"{change.table.name!r}, so a crash after its commit could have left an old value; "
            "shorten the block, or lengthen the delay"
        )

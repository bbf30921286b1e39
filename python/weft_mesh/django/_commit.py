"""Invalidations that are published when a database transaction commits."""

import weakref
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import _transactions
from .._cache import Cache, change_of
from .._cached import Cached
from .._orm.django import is_test_block, transaction_of
from .._orm.wrapping import require_hooks
from .._table import Change


def invalidate_on_commit(
    target: Cached[..., Any] | Cache, /, *args: Any, using: str | None = None, **kwargs: Any
) -> None:
    """Invalidates when the current transaction of the database `using` commits, or else at once.

        invalidate_on_commit(user, id=42)           # the arguments of `user.invalidate`
        invalidate_on_commit(users, 42, 43)         # keys of a Cache
        invalidate_on_commit(users, tag="user:42")  # a tag of a Cache

    The rest of the transaction bypasses the caches. Its invalidations keep their order, and precede
    the `on_commit` callbacks. They take effect even if the process is killed just after the commit,
    which first waits up to a second until another process has their intents. A rollback invalidates
    nothing.

    With autocommit off, it also invalidates at once if nothing was written since the last commit.
    The transactions that `TestCase` opens are ignored, so tests cache as production code does.

    A commit that raises or is cancelled may still take effect, so the process then repeats the
    invalidations for 36 seconds. It does not after a constraint violation, or PostgreSQL's
    serialization failure or deadlock.

    Raises TypeError or ValueError for an unusable key, and MeshError like `Cache.invalidate`.
    """
    change = change_of(target, args, kwargs)
    connection = connections[using or DEFAULT_DB_ALIAS]
    transaction = transaction_of(connection)
    # With autocommit off, a transaction follows each commit, and may itself never commit.
    if transaction and not (transaction.has_written or connection.in_atomic_block):
        transaction.is_after_commit = True
    defer(connection, change)
    if transaction and not transaction.is_after_commit:
        _transactions.defer(change)
        change.hold()
    else:
        _transactions.invalidate(change)


def defer(connection: BaseDatabaseWrapper, change: Change) -> bool:
    """Publishes a change when the connection's transaction commits. Returns whether it has one."""
    require_hooks()
    if any(map(is_test_block, connection.atomic_blocks)):
        # A test case drops its callbacks when it rolls back, unless the test runs them.
        def callback() -> None:
            finalizer()

        finalizer = weakref.finalize(callback, _transactions.invalidate, change)
        connection.on_commit(callback)
    if transaction := transaction_of(connection):
        transaction.use(writes=True)
        transaction.defer([change])
    return transaction is not None

"""Invalidations that are published when a database transaction ends."""

import weakref
from collections.abc import Callable
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .._cache import Cache, _of_keys, _of_tag
from .._cached import Cached
from .._native import MeshError
from .._peer import logger
from .._table import Invalidation, Table


def invalidate_on_commit(
    target: Cached[..., Any] | Cache, /, *args: Any, using: str | None = None, **kwargs: Any
) -> None:
    """Invalidates now, and again when the current transaction of the database `using` ends.

        invalidate_on_commit(user, id=42)           # the arguments of `user.invalidate`
        invalidate_on_commit(users, 42, 43)         # keys of a Cache
        invalidate_on_commit(users, tag="user:42")  # a tag of a Cache

    The first invalidation lets the transaction read its own write. The second removes old values
    that were loaded before the commit, or uncommitted ones after a rollback. Until then, the
    threads of this process share whichever of the two was loaded.

    Raises TypeError or ValueError for an unusable key, MeshError like `Cache.invalidate`, and
    TransactionManagementError outside `atomic` if autocommit is off.
    """
    if isinstance(target, Cache):
        if args and not kwargs:
            invalidation = _of_keys(*args)
        elif not args and kwargs.keys() == {"tag"}:
            invalidation = _of_tag(kwargs["tag"])
        else:
            raise TypeError(f"give either keys or tag=... to invalidate in {target!r}")
    elif isinstance(getattr(target, "__func__", target), Cached):
        invalidation = _of_keys(target.key(*args, **kwargs))
    else:
        raise TypeError(f"expected a cached function or a Cache, not {target!r}")
    if is_in_transaction(connection := connections[using or DEFAULT_DB_ALIAS]):
        invalidate_at_end(connection, target._table, invalidation)
    target._table.invalidate(invalidation)


def is_in_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Returns whether statements are uncommitted. Unlike `get_autocommit`, it never connects."""
    if connection.connection is None:
        return connection.in_atomic_block or not connection.settings_dict["AUTOCOMMIT"]
    return connection.in_atomic_block or not connection.autocommit


def invalidate_at_end(
    connection: BaseDatabaseWrapper,
    table: Table,
    invalidation: Invalidation,
    on_end: Callable[[], object] = lambda: None,
) -> None:
    """Calls `on_end` and publishes an invalidation, once, after the commit or rollback."""

    def publish() -> None:
        on_end()
        try:
            table.invalidate(invalidation)
        except MeshError as error:
            # An exception would skip the other callbacks, and could not undo the commit.
            logger.error("caches may keep old values after a transaction: %s", error)

    def callback() -> None:
        if finalizer.detach():
            publish()

    connection.on_commit(callback)
    # It goes first, because other callbacks may read the cache, and one that raises skips the rest.
    # Django's TestCase never commits, and finds new callbacks by their position.
    if not any(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks):
        connection.run_on_commit.insert(0, connection.run_on_commit.pop())
    # Django has no rollback hook, but it then drops its callbacks, so releasing one publishes too.
    finalizer = weakref.finalize(callback, publish)

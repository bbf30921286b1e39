"""SQLAlchemy integration: invalidation on commit, for synchronous and asynchronous sessions."""

from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection
from sqlalchemy.orm import Session, scoped_session

from . import _orm, _transactions
from ._cache import Cache, change_of
from ._cached import Cached
from ._orm.sqlalchemy import awaits_commit, is_in_transaction, transaction_of, unwrapped, wait
from ._orm.wrapping import require_hooks

if TYPE_CHECKING:
    # This module needs greenlet, which is optional.
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session

    _Async = AsyncSession | AsyncConnection | async_scoped_session[Any]

__all__ = ["invalidate_on_commit"]

_orm.install()


def invalidate_on_commit(
    session: "Session | Connection | scoped_session[Any] | _Async",
    target: Cached[..., Any] | Cache,
    /,
    *args: Any,
    **kwargs: Any,
) -> None:
    """Invalidates when the transaction of a session or connection commits.

        invalidate_on_commit(session, user, id=42)           # the arguments of `user.invalidate`
        invalidate_on_commit(session, users, 42, 43)         # keys of a Cache
        invalidate_on_commit(session, users, tag="user:42")  # a tag of a Cache

    It also invalidates at once in autocommit mode, if no transaction has begun, or if nothing was
    written since the last commit. Do not await it for an `AsyncSession`: the commit waits for the
    other processes, without blocking the event loop.

    `weft_mesh.django.invalidate_on_commit` describes what follows a rollback, a failed commit or a
    kill, which is the same here.

    Raises TypeError or ValueError for an unusable key, and MeshError like `Cache.invalidate`.
    """
    given: Any = session() if callable(session) and hasattr(session, "registry") else session
    if not issubclass(type(owner := unwrapped(given)), Session | Connection):
        raise TypeError(f"expected an SQLAlchemy session or an open connection, not {session!r}")
    require_hooks()
    change, transaction = change_of(target, args, kwargs), transaction_of(owner)
    transaction.defer([change])
    is_open = is_in_transaction(owner)
    is_deferred = is_open and awaits_commit(owner)
    if is_open:
        transaction.use(writes=True)
    if is_deferred:
        _transactions.defer(change)
        change.hold()
        return
    peer = _transactions.publish(change)
    if owner is given:
        wait(peer)

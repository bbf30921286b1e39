"""Tracks the transactions of SQLAlchemy's connections and sessions.

A thread or task can have several sessions, and keep them for long. One that has only read therefore
affects just the loads that use it: by a statement, through its identity map or objects, or by
having it in their arguments or variables. `Reads.add_nearby` covers loads that use none of these.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, Engine, RootTransaction, event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.pool import _ConnectionFairy
from sqlalchemy.util import concurrency

from .. import _peer
from .._native import Peer
from .._snapshots import Snapshot
from .._transactions import Transaction, argument_hooks, nearby_hooks
from .drivers import report
from .routines import has_written_in_postgres, may_write_in_mysql
from .sql import may_write
from .wrapping import around

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

# The attribute in which a connection or session has its `_State`.
_STATE = "_weft_mesh_state"
# The sessions and connections that a context remembers. A request rarely has more than two.
_RECENT_MAX = 4
# Stands for the transactions of unknown age that have read the objects which a session adopts.
_FOREIGN = Transaction(Snapshot(is_late=True))
_FOREIGN.has_connection = False

_recent: ContextVar[tuple[weakref.ref[Any], ...]] = ContextVar("weft_mesh_sessions", default=())


class _State:
    """The transaction of a connection or session, and the sessions or connections that share it."""

    def __init__(
        self, snapshot: Snapshot | None, foreign_tables: frozenset[str] = frozenset()
    ) -> None:
        self.transaction = Transaction(snapshot)
        self.partners: weakref.WeakSet[Any] = weakref.WeakSet()
        self.transaction.has_connection = False
        # The tables of the objects that a session has adopted from another.
        self.foreign_tables = foreign_tables


def unwrapped(value: Any) -> Any:
    """Returns the connection or session behind an asynchronous one, or else the value itself."""
    # Looks only at the type, because reading an attribute would evaluate a lazy object.
    proxies = sys.modules.get("sqlalchemy.ext.asyncio.base")
    if issubclass(type(value), getattr(proxies, "ReversibleProxy", ())):
        return getattr(value, "sync_session", None) or getattr(value, "sync_connection", None)
    return value


def transaction_of(owner: Connection | Session) -> Transaction:
    """Returns the current transaction, or the next one if none has begun."""
    return state_of(owner).transaction


def is_in_transaction(owner: Connection | Session) -> bool:
    """Returns whether the owner's changes need a commit."""
    is_autocommit = isinstance(owner, Connection) and owner._is_autocommit_isolation()
    return owner.in_transaction() and not is_autocommit


def wait(peer: Peer | None) -> None:
    """Waits for a delivery. Beneath an `AsyncSession`, this lets the event loop run."""
    if not peer:
        return
    greenlet = sys.modules.get("greenlet")
    if greenlet and type(greenlet.getcurrent()).__module__.startswith("sqlalchemy."):
        # Version 2.1 has renamed the function.
        (getattr(concurrency, "await_", None) or concurrency.await_only)(
            _peer.hand_over_async(peer)
        )
    else:
        _peer.hand_over(peer)


def state_of(owner: Connection | Session) -> _State:
    """Returns the state, and creates it if necessary."""
    state: _State | None = vars(owner).get(_STATE)
    if state is None:
        # Anything that the owner has done so far precedes these hooks.
        state = vars(owner)[_STATE] = _State(Snapshot(is_late=True))
    return state


def begin(owner: Connection | Session, snapshot: Snapshot | None) -> None:
    """Starts a transaction, which takes over the invalidations that have preceded it."""
    previous: _State | None = vars(owner).get(_STATE)
    state = vars(owner)[_STATE] = _State(snapshot)
    state.transaction.has_connection = isinstance(owner, Connection)
    if previous and previous.transaction.snapshot is snapshot:
        state.foreign_tables = previous.foreign_tables
    if previous and previous.transaction.pending:
        state.transaction.defer(previous.transaction.pending)
        state.transaction.use(writes=not isinstance(owner, Connection))


def end(owner: Connection | Session) -> None:
    """Ends the transaction, and delivers its invalidations."""
    transaction = transaction_of(owner)
    vars(owner)[_STATE] = _State(transaction.snapshot, state_of(owner).foreign_tables)
    wait(transaction.end())


def has_old_rows(session: Session) -> bool:
    """Returns whether a session keeps data between transactions."""
    return not session.expire_on_commit and len(session.identity_map) > 0


def remember(owner: Connection | Session) -> None:
    """Records that the caller has created or used a connection or session."""
    if (reference := weakref.ref(owner)) not in (recent := _recent.get()):
        _recent.set((*(it for it in recent if it()), reference)[-_RECENT_MAX:])


def use_session(session: Session, tables: str = "") -> None:
    """Records that the caller reads through a session, from the tables that a text mentions."""
    remember(session)
    if transaction := _active(session):
        transaction.use()
        if any(name in tables for name in state_of(session).foreign_tables):
            _FOREIGN.use()


def _active(owner: Connection | Session) -> Transaction | None:
    """Returns the transaction whose data the owner has, after checking it for writes."""
    state = state_of(owner)
    has_written = state.transaction.has_written
    if isinstance(owner, Connection):
        if not is_in_transaction(owner):
            return None
    elif owner.in_transaction():
        # Queries return objects with the changes that have not been flushed yet.
        has_written = has_written or not owner._is_clean()
    elif not has_old_rows(owner):
        return None
    if has_written:
        state.transaction.write()
    return state.transaction


def _nearby() -> list[Transaction]:
    owners = (it for reference in _recent.get() if (it := reference()) is not None)
    return list(filter(None, map(_active, owners)))


def _use_argument(argument: object) -> None:
    connection = unwrapped(argument)
    if issubclass(type(connection), Connection) and is_in_transaction(connection):
        transaction_of(connection).use()


argument_hooks.append(_use_argument)
nearby_hooks.append(_nearby)


@event.listens_for(Engine, "begin")
def _begin_connection(connection: Connection) -> None:
    begin(connection, Snapshot())


@event.listens_for(Engine, "before_cursor_execute")
def _execute(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    state = state_of(connection)
    if is_in_transaction(connection):
        writes = state.transaction.has_written or may_write(statement)
        if not writes and connection.dialect.name in ("mariadb", "mysql"):
            writes = _ask(may_write_in_mysql, statement, connection, database=connection.engine.url)
        state.transaction.use(writes=writes)
    if not state.partners:
        remember(connection)
    _use_partners(state, statement)


@event.listens_for(Engine, "after_cursor_execute")
def _check_routines(
    connection: Connection,
    _cursor: object,
    statement: str,
    _values: object,
    context: object,
    *_: object,
) -> None:
    state, dialect = state_of(connection), connection.dialect
    # Redshift, for example, presents itself as PostgreSQL 8.
    is_postgres = dialect.name == "postgresql" and (dialect.server_version_info or ()) >= (10,)
    if is_postgres and not state.transaction.has_written and is_in_transaction(connection):
        is_lazy = getattr(context, "_is_server_side", False)
        if _ask(has_written_in_postgres, statement, connection, is_lazy=is_lazy):
            state.transaction.write()
            _use_partners(state, statement)


def _ask(check: Callable[..., bool], statement: str, connection: Connection, **more: Any) -> bool:
    """Runs a check on the driver's connection. SQLAlchemy handles a failure as the statement's."""
    try:
        return check(statement, connection.connection.dbapi_connection, **more)
    except BaseException as error:  # noqa: BLE001 - the handler always raises
        connection._handle_dbapi_exception(error, statement, None, None, None)


def _use_partners(state: _State, statement: str) -> None:
    for session in state.partners:
        if state.transaction.has_written:
            transaction_of(session).write()
        use_session(session, statement)


@around(_ConnectionFairy, "cursor")
def _open_cursor(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    # The frame in between is that of `around`.
    caller = sys._getframe(1).f_back
    if caller and "sqlalchemy" not in str(caller.f_globals.get("__name__")).split("."):
        report("the statements of a driver's own cursor are hidden from SQLAlchemy")
    return original(*args, **kwargs)


# The events of connections precede the commit, so they cannot invalidate after it.
@around(RootTransaction, "commit")
def _commit(original: Callable[..., None], root: RootTransaction) -> None:
    if not root.is_active:
        return original(root)
    state = state_of(root.connection)
    for session in map(state_of, state.partners):
        state.transaction.defer(session.transaction.pending)
        # A session that has several databases needs its changes after each commit.
        if len(session.partners) == 1:
            session.transaction.pending.clear()
    try:
        with state.transaction.committing(wait, IntegrityError):
            original(root)
    finally:
        if not root.is_active:
            end(root.connection)


@around(RootTransaction, "rollback", "close")
def _rollback(original: Callable[..., None], root: RootTransaction) -> None:
    was_active = root.is_active
    try:
        original(root)
    finally:
        if was_active:
            end(root.connection)

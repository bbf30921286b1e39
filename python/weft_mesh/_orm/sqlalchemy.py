"""Tracks the transactions of SQLAlchemy's connections and sessions.

A thread or task can have several sessions, and keep them for long. One that has only read therefore
affects just the loads that use it: by a statement, through its identity map or objects, or by
having it in their arguments or variables. `Reads.finish` covers loads that use none of these.
"""

from __future__ import annotations

import contextlib
import re
import sys
import weakref
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, Dialect, Engine, RootTransaction, event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.util import concurrency

from .. import _peer
from .._native import Guard, Peer
from .._snapshots import Snapshot
from .._transactions import Transaction, argument_hooks, current_load, nearby_hooks
from . import wrapping
from .routines import BROKEN, Statements, rows_of, status_of
from .wrapping import Method, around, expect

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

# The attribute in which a connection or session has its latest transaction.
STATE = "_weft_mesh_state"
# The attribute of a session that has the number of the load that created it.
CREATOR = "_weft_mesh_creator"
# Marks a connection or session that has committed a transaction.
HAS_COMMITTED = "_weft_mesh_has_committed"
# The sessions and connections that a context remembers. A request rarely has more than two.
_RECENT_MAX = 4
# Stands for the transactions of unknown age that have read the objects which a session adopts.
FOREIGN = Transaction(Snapshot(is_late=True))
FOREIGN.has_connection = False

_recent: ContextVar[tuple[weakref.ref[Any], ...]] = ContextVar("weft_mesh_sessions", default=())
is_adopting_current_rows = ContextVar("weft_mesh_adoption", default=False)
# It is safe to take a connection for one that has transactions.
_is_autocommit: Callable[[Connection], bool] = getattr(
    Connection, "_is_autocommit_isolation", lambda _: False
)
expect(hasattr(Connection, "_handle_dbapi_exception"), "Connection._handle_dbapi_exception")


class OfConnection(Statements):
    """The transaction of a connection, or its next one."""

    # The sessions that share it.
    sessions: tuple[weakref.ref[Session], ...] = ()

    def __init__(self, connection: Connection, snapshot: Snapshot | None) -> None:
        super().__init__(snapshot)
        self.owner, dialect = weakref.ref(connection), connection.dialect
        self.is_autocommit, self.database = _is_autocommit(connection), id(dialect)
        self.is_async, self.may_have_committed = dialect.is_async, self.is_autocommit
        # Redshift, for example, presents itself as PostgreSQL 8.
        if dialect.name != "postgresql" or (dialect.server_version_info or ()) >= (10,):
            self.vendor = dialect.name

    def status(self) -> int | None:
        if not (connection := self.owner()) or connection.closed or connection.invalidated:
            return BROKEN
        is_usable = not self.is_async or is_beneath_async()
        return status_of(connection.connection.driver_connection) if is_usable else None

    def check_autocommit(self) -> bool:
        """Returns whether statements commit at once, also by the driver's own setting."""
        connection = self.owner()
        if connection and not (connection.closed or connection.invalidated):
            # A driver may refuse to answer once its connection is lost.
            with contextlib.suppress(Exception):
                driver = connection.connection.driver_connection
                self.may_have_committed |= _has_autocommit(driver, self.vendor)
        return self.may_have_committed

    async def settle_async(self) -> None:
        if self.is_async:
            await concurrency.greenlet_spawn(self.settle)
        else:
            self.settle()

    def query(self, statement: str) -> list[list[str]]:
        connection: Any = self.owner()
        try:
            return rows_of(connection.connection.dbapi_connection, statement)
        except BaseException as error:
            connection._handle_dbapi_exception(error, statement, None, None, None)
            raise


class OfSession(Transaction):
    """The transaction of a session, or its next one."""

    has_connection = False
    # The transactions of its connections.
    members: tuple[OfConnection, ...] = ()
    # The tables of the objects that it has adopted from another session.
    foreign_tables: frozenset[str] = frozenset()


def unwrapped(value: Any) -> Any:
    """Returns the connection or session behind an asynchronous one, or else the value itself."""
    # Looks only at the type, because reading an attribute would evaluate a lazy object.
    proxies = sys.modules.get("sqlalchemy.ext.asyncio.base")
    if issubclass(type(value), getattr(proxies, "ReversibleProxy", ())):
        return getattr(value, "sync_session", None) or getattr(value, "sync_connection", None)
    return value


def transaction_of(owner: Connection | Session) -> Any:
    """Returns the current transaction, or the next one if none has begun."""
    if (last := vars(owner).get(STATE)) and last.is_open:
        return last
    # Anything that an unknown owner has done so far precedes these hooks.
    snapshot = last.snapshot if last else Snapshot(is_late=True)
    if isinstance(owner, Connection):
        vars(owner)[STATE] = OfConnection(owner, snapshot)
    else:
        vars(owner)[STATE] = transaction = OfSession(snapshot)
        transaction.foreign_tables = last.foreign_tables if last else frozenset()
    return vars(owner)[STATE]


def is_in_transaction(owner: Connection | Session) -> bool:
    """Returns whether the owner's changes need a commit."""
    return owner.in_transaction() and not (isinstance(owner, Connection) and _is_autocommit(owner))


def awaits_commit(owner: Connection | Session) -> bool:
    """Returns whether the write behind an invalidation needs the open transaction's commit."""
    own = transaction_of(owner)
    members = own.members if isinstance(own, OfSession) else (own,)
    # After a commit, even reading an object's ID begins a transaction, which may never commit.
    if HAS_COMMITTED in vars(owner) and not any(it.has_written for it in (own, *members)):
        own.is_after_commit = True
    return not (own.is_after_commit or any(map(OfConnection.check_autocommit, members)))


def wait(peer: Peer, guard: Guard | None = None) -> None:
    """Waits for a delivery. Beneath an `AsyncSession`, this lets the event loop run."""
    if is_beneath_async():
        # Version 2.1 has renamed the function.
        (getattr(concurrency, "await_", None) or concurrency.await_only)(
            _peer.hand_over_async(peer, guard)
        )
    else:
        _peer.hand_over(peer, guard)


def has_old_rows(session: Session) -> bool:
    """Returns whether a session keeps data between transactions."""
    return not session.expire_on_commit and len(session.identity_map) > 0


def has_changed_rows(session: Session) -> bool:
    """Like `bool(session.dirty)`, which would copy the set."""
    return bool(getattr(session.identity_map, "_modified", ()))


def remember(reference: weakref.ref[Any]) -> None:
    """Records that the caller has created or used a connection or session."""
    if reference not in (recent := _recent.get()):
        _recent.set((*filter(weakref.ref.__call__, recent), reference)[-_RECENT_MAX:])


def recent_sessions() -> list[Session]:
    """Returns the sessions that the caller has recently created or used, newest last."""
    owners = (reference() for reference in _recent.get())
    return [it for it in owners if it is not None and not isinstance(it, Connection)]


@contextlib.contextmanager
def adopting_current_rows() -> Iterator[None]:
    """Lets a session adopt objects that a cache has just returned, whose age is thus known."""
    token = is_adopting_current_rows.set(True)
    try:
        yield
    finally:
        is_adopting_current_rows.reset(token)


def use_session(session: Session, tables: str = "") -> None:
    """Records that the caller reads through a session, from the tables that a text mentions."""
    remember(weakref.ref(session))
    for transaction in (transactions := _active(session)):
        transaction.use()
    for name in transaction_of(session).foreign_tables if transactions else ():
        if re.search(rf"(?<!\w){re.escape(name)}(?!\w)", tables, re.IGNORECASE):
            FOREIGN.use()


def _has_autocommit(driver: Any, vendor: str) -> bool:
    if getattr(driver, "in_transaction", None) is True:
        return False
    if vendor == "sqlite" and driver.isolation_level is None:
        return True
    # MySQL's drivers have methods instead of an attribute.
    if hasattr(driver, "get_autocommit"):
        return bool(driver.get_autocommit())
    return getattr(driver, "autocommit", None) is True


def _active(owner: Connection | Session) -> list[Transaction]:
    """Returns the transactions whose data the owner has, and applies their writes to the caller."""
    if isinstance(owner, Connection):
        found = [transaction_of(owner)] if is_in_transaction(owner) else []
    elif owner.in_transaction():
        own = transaction_of(owner)
        # Queries return objects with the changes that have not been flushed yet.
        if own.has_written or has_changed_rows(owner) or owner.new or owner.deleted:
            own.write()
        found = [own, *(it for it in own.members if not it.is_autocommit)]
    else:
        found = [transaction_of(owner)] if has_old_rows(owner) else []
    # A session that has several databases repeats the caller's invalidations after each commit.
    for transaction in found if any(it.may_have_written() for it in found) else ():
        transaction.enter()
    return found


def _nearby() -> list[Transaction]:
    owners = (it for reference in _recent.get() if (it := reference()) is not None)
    return [transaction for owner in owners for transaction in _active(owner)]


def _use_argument(argument: object) -> None:
    connection = unwrapped(argument)
    if issubclass(type(connection), Connection) and is_in_transaction(connection):
        transaction_of(connection).use()


def is_beneath_async() -> bool:
    """Returns whether the caller runs inside a call of an `AsyncSession` or `AsyncConnection`."""
    greenlet = sys.modules.get("greenlet")
    return bool(greenlet and type(greenlet.getcurrent()).__module__.startswith("sqlalchemy."))


def _execute(_cursor: object, statement: str, *rest: Any) -> None:
    if (context := rest[-1]) is None:
        return
    connection, load = context.root_connection, current_load.get()
    transaction = connection.__dict__.get(STATE)
    if not (transaction and transaction.is_open):
        # The dialect is examining a new connection, unless this one is older than the hooks.
        if not connection.in_transaction():
            return
        transaction = transaction_of(connection)
    if load:
        load.is_dependent = True
        transaction.prepare(statement)
    if not transaction.is_autocommit:
        transaction.note(statement, is_lazy=getattr(context, "_is_server_side", True))
    for reference in transaction.sessions or (transaction.owner,):
        if load and transaction.sessions and (session := reference()):
            use_session(session, statement)
        elif reference not in _recent.get():
            remember(reference)


if wrapping.is_enabled:
    argument_hooks.append(_use_argument)
    nearby_hooks.append(_nearby)
    # These are events of the dialect. One of a connection would make it dispatch all the others.
    for _name in ("do_execute", "do_executemany", "do_execute_no_params"):
        event.listen(Engine, _name, _execute)
        # An earlier listener can run the statement itself, and these events ignore `insert=True`.
        for _listeners in getattr(getattr(Dialect.dispatch, _name), "_clslevel", {}).values():
            _listeners.rotate()


@around(RootTransaction, "__init__")
def _begin(root: RootTransaction, connection: Connection, *, original: Method) -> None:
    last = connection.__dict__.get(STATE)
    transaction = connection.__dict__[STATE] = OfConnection(connection, Snapshot())
    if last and last.is_open:
        transaction.succeed(last)
    original(root, connection)


# The events of connections precede the commit, so they cannot invalidate after it.
@around(RootTransaction, "commit")
def _commit(root: RootTransaction, *, original: Method) -> None:
    if not root.is_active:
        original(root)
        return
    transaction = transaction_of(root.connection)
    root.connection.__dict__[HAS_COMMITTED] = True
    for reference in transaction.sessions:
        if (session := reference()) and (own := transaction_of(session)).pending:
            transaction.defer(own.pending)
            # A session that has several databases needs its changes after each commit.
            if len(own.members) == 1:
                own.release()
    try:
        transaction.commit(lambda: original(root), wait, IntegrityError)
    finally:
        # `commit` has recorded whether it may have succeeded.
        if not root.is_active and (peer := transaction.end(is_rolled_back=True)):
            wait(peer)


@around(RootTransaction, "rollback", "close")
def _roll_back(root: RootTransaction, *, original: Method) -> None:
    transaction = root.connection.__dict__.get(STATE) if root.is_active else None
    if transaction and (transaction.has_written or transaction.doubt or transaction.pending):
        sessions = filter(None, (reference() for reference in transaction.sessions))
        if transaction.pending or any(transaction_of(session).pending for session in sessions):
            transaction.check_autocommit()
    try:
        original(root)
    finally:
        if transaction and (peer := transaction.end(is_rolled_back=True)):
            wait(peer)

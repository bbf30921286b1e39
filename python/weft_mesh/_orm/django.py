"""Tracks Django's transactions. It has no signals for them, so this wraps its methods."""

import contextlib
import re
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.db import IntegrityError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper
from django.db.transaction import Atomic, get_connection

from .. import _peer
from .._snapshots import Snapshot
from .._transactions import Transaction
from .drivers import report
from .routines import has_written_in_postgres, may_write_in_mysql
from .sql import may_write
from .wrapping import around

# The attribute of a connection that has its transaction, or None. It is absent if the
# transaction began before these hooks were installed.
_STATE = "_weft_mesh_transaction"
# Marks a connection while Django changes its mode, which on SQLite takes a `BEGIN` statement.
_OWN = "_weft_mesh_is_switching"
# The methods of drivers that Django passes through, and that can write.
_BULK_METHODS = frozenset({"copy", "copy_expert", "copy_from", "executescript"})
_BEGIN = re.compile(r"\s*(begin|start\s+transaction)\b[^;]*;?\s*$", re.IGNORECASE)


def transaction_of(connection: BaseDatabaseWrapper) -> Transaction | None:
    """Returns the connection's open transaction, which is about to read. Does not connect."""
    if (transaction := _enter(connection)) and not transaction.snapshot:
        transaction.snapshot = Snapshot()
    return transaction


def _enter(connection: BaseDatabaseWrapper) -> Transaction | None:
    if not _is_in_transaction(connection):
        return None
    state = vars(connection)
    transaction: Transaction | None = state.get(_STATE)
    if transaction is None:
        is_late = _STATE not in state and connection.connection is not None
        transaction = state[_STATE] = Transaction(None)
        if is_late:
            transaction.use(writes=True)
    transaction.enter()
    return transaction


def is_test_block(block: Atomic) -> bool:
    """Returns whether `TestCase` has opened the block. Its tests cache as if in autocommit mode."""
    return getattr(block, "_from_testcase", False)


def _is_in_transaction(connection: BaseDatabaseWrapper) -> bool:
    if connection.atomic_blocks:
        return not is_test_block(connection.atomic_blocks[-1])
    if connection.connection is None:
        return not connection.settings_dict["AUTOCOMMIT"]
    return not connection.autocommit


def _end(connection: BaseDatabaseWrapper) -> None:
    state = vars(connection)
    transaction, state[_STATE] = state.get(_STATE), None
    if transaction and (peer := transaction.end()):
        _peer.hand_over(peer)


def _note(cursor: CursorWrapper, statement: Any = None) -> Any:
    """Precedes a statement, and returns its text."""
    if transaction := transaction_of(cursor.db):
        # Psycopg also accepts statements that are composed of objects, and reports invalid ones.
        if hasattr(statement, "as_string"):
            with contextlib.suppress(Exception):
                statement = statement.as_string(cursor.cursor)
        transaction.use(writes=transaction.has_written or may_write(statement))
    elif isinstance(statement, str) and _BEGIN.match(statement) and _OWN not in vars(cursor.db):
        report("a transaction began with raw SQL instead of `atomic`")
    return statement


@around(CursorWrapper, "execute", "executemany", "callproc")
def _execute(
    original: Callable[..., Any], cursor: CursorWrapper, /, *args: Any, **kwargs: Any
) -> Any:
    statement, db = _note(cursor, args[0] if args else kwargs.get("sql")), cursor.db
    transaction = vars(db).get(_STATE)
    if not transaction or transaction.has_written or not isinstance(statement, str):
        return original(cursor, *args, **kwargs)
    if db.vendor == "mysql" and not db.needs_rollback:
        with db.wrap_database_errors:
            transaction.use(writes=may_write_in_mysql(statement, db.connection, db.alias))
    result = original(cursor, *args, **kwargs)
    if db.vendor == "postgresql":
        is_lazy = bool(getattr(cursor.cursor, "name", None))
        with db.wrap_database_errors:
            writes = has_written_in_postgres(statement, db.connection, is_lazy=is_lazy)
        transaction.use(writes=writes)
    return result


@around(CursorWrapper, "__getattr__")
def _forward(original: Callable[..., Any], cursor: CursorWrapper, name: str) -> Any:
    attribute = original(cursor, name)
    if name in _BULK_METHODS:
        _note(cursor)
    return attribute


@around(BaseDatabaseWrapper, "commit")
def _commit(original: Callable[..., None], connection: BaseDatabaseWrapper) -> None:
    if transaction := vars(connection).get(_STATE):
        with transaction.committing(_peer.hand_over, IntegrityError):
            original(connection)
    else:
        original(connection)
    # This precedes the `on_commit` callbacks, which may read the cache.
    _end(connection)


@around(BaseDatabaseWrapper, "rollback")
def _rollback(original: Callable[..., None], connection: BaseDatabaseWrapper) -> None:
    original(connection)
    _end(connection)


@around(BaseDatabaseWrapper, "close", "set_autocommit")
def _switch(
    original: Callable[..., None], connection: BaseDatabaseWrapper, /, *args: Any, **kwargs: Any
) -> None:
    try:
        vars(connection)[_OWN] = True
        original(connection, *args, **kwargs)
        vars(connection).setdefault(_STATE, None)
    finally:
        vars(connection).pop(_OWN, None)
        if connection.connection is None or connection.autocommit:
            _end(connection)


@around(Atomic, "__enter__")
def _begin(original: Callable[..., None], block: Atomic) -> None:
    original(block)
    _enter(get_connection(block.using))


@around(Atomic, "__exit__")
def _exit(original: Callable[..., None], block: Atomic, /, *args: Any) -> None:
    try:
        original(block, *args)
    finally:
        # There is no commit or rollback in a test case, or after the connection has been closed.
        if not _is_in_transaction(connection := get_connection(block.using)):
            _end(connection)


# The caller may be in a transaction now. Reading `connections` first could load partial settings.
if settings.configured and "settings" in vars(connections):
    for _connection in connections.all(initialized_only=True):
        transaction_of(_connection)

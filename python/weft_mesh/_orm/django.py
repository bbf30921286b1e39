"""Tracks Django's transactions. It has no signals for them, so this wraps its methods."""

import contextlib
import contextvars
import gc
import re
import sys
import weakref
from typing import Any

from django.db import IntegrityError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.db.backends.utils import CursorWrapper
from django.db.transaction import Atomic, get_connection

from .. import _peer
from .._snapshots import Snapshot
from .._transactions import current_load, note_dependence, report
from . import wrapping
from .routines import BROKEN, Statements, rows_of, status_of
from .wrapping import Method, around

# The attribute of a connection that has its transaction, or None.
_STATE = "_weft_mesh_transaction"
# Marks a connection while Django changes its mode, which on SQLite takes a `BEGIN` statement.
_OWN = "_weft_mesh_is_switching"
_FROM_TEST = "_from_testcase"
# The methods of drivers that Django passes through, and that can write.
_BULK_METHODS = ("copy", "copy_expert", "copy_from", "executescript")
_BEGIN = re.compile(r"\s*(begin|start\s+transaction)\b[^;]*;?\s*$", re.IGNORECASE)


class _Transaction(Statements):
    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        super().__init__(None)
        self._owner: Any = weakref.ref(connection)
        self.vendor, self.database = connection.vendor, connection.alias

    def status(self) -> int:
        return status_of(it) if (it := getattr(self._owner(), "connection", None)) else BROKEN

    def query(self, statement: str) -> list[list[str]]:
        with self._owner().wrap_database_errors:
            return rows_of(self._owner().connection, statement)


def transaction_of(connection: BaseDatabaseWrapper, *, reads: bool = True) -> Statements | None:
    """Returns the connection's open transaction, and applies it to the caller. Does not connect."""
    if connection.atomic_blocks:
        is_open = not getattr(connection.atomic_blocks[-1], _FROM_TEST, False)
    elif connection.connection is None:
        is_open = not connection.settings_dict["AUTOCOMMIT"]
    else:
        is_open = not connection.autocommit
    if not is_open or (connection.closed_in_transaction and connection.connection):
        return None
    transaction: Statements | None = connection.__dict__.get(_STATE)
    if transaction is None:
        transaction = connection.__dict__[_STATE] = _Transaction(connection)
    if reads and not transaction.snapshot:
        transaction.snapshot = Snapshot()
    transaction.enter()
    return transaction


def is_test_block(block: Atomic) -> bool:
    """Returns whether `TestCase` has opened the block. Its tests cache as if in autocommit mode."""
    return getattr(block, _FROM_TEST, False)


def _end(connection: BaseDatabaseWrapper, *, is_rolled_back: bool = False) -> None:
    transaction = connection.__dict__.pop(_STATE, None)
    if transaction and (peer := transaction.end(is_rolled_back=is_rolled_back)):
        _peer.hand_over(peer)


def _execute(execute: Method, sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
    cursor, text = context["cursor"], sql
    transaction, db = transaction_of(cursor.db), cursor.db
    # Psycopg also accepts statements that are composed of objects, and reports invalid ones.
    if transaction and hasattr(sql, "as_string"):
        with contextlib.suppress(Exception):
            text = sql.as_string(cursor.cursor)
    if (load := current_load.get()) and not db.needs_rollback:
        load.is_dependent = True
        (transaction or _Transaction(db)).prepare(text)
    if transaction:
        transaction.note(text, is_lazy=bool(getattr(cursor.cursor, "name", None)))
    elif isinstance(text, str) and _BEGIN.match(text) and _OWN not in vars(db):
        report("a transaction began with raw SQL instead of `atomic`")
    return execute(sql, params, many, context)


def _write(cursor: CursorWrapper) -> None:
    """Precedes a call that `execute_wrapper` does not see."""
    note_dependence()
    if transaction := transaction_of(cursor.db):
        transaction.use(writes=True)


def _watch(connection: BaseDatabaseWrapper, **_: object) -> None:
    if _execute not in connection.execute_wrappers:
        # The application's `execute_wrapper` blocks remove the last one.
        connection.execute_wrappers.insert(0, _execute)


class _BulkMethod:
    """Exists only if the driver has the method. Unlike a property, a test can replace it."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, cursor: Any, _owner: type) -> object:
        method = getattr(cursor.cursor, self._name)
        _write(cursor)
        return method


@around(CursorWrapper, "callproc")
def _call(cursor: CursorWrapper, /, *args: Any, original: Method, **kwargs: Any) -> Any:
    _write(cursor)
    return original(cursor, *args, **kwargs)


@around(BaseDatabaseWrapper, "commit")
def _commit(connection: BaseDatabaseWrapper, *, original: Method) -> None:
    if (transaction := connection.__dict__.get(_STATE)) and (
        transaction.pending or transaction.doubt
    ):
        transaction.commit(lambda: original(connection), _peer.hand_over, IntegrityError)
    else:
        original(connection)
    # This precedes the `on_commit` callbacks, which may read the cache.
    _end(connection)


@around(BaseDatabaseWrapper, "rollback")
def _roll_back(connection: BaseDatabaseWrapper, *, original: Method) -> None:
    original(connection)
    _end(connection, is_rolled_back=True)


@around(BaseDatabaseWrapper, "close", "set_autocommit")
def _switch(
    connection: BaseDatabaseWrapper, /, *args: Any, original: Method, **kwargs: Any
) -> None:
    try:
        connection.__dict__[_OWN] = True
        original(connection, *args, **kwargs)
    finally:
        connection.__dict__.pop(_OWN, None)
        if connection.connection and not connection.autocommit:
            transaction_of(connection, reads=False)
        is_closed = connection.closed_in_transaction or not connection.connection
        if _STATE in vars(connection) and (is_closed or connection.autocommit):
            # MySQL and SQLite commit when autocommit is turned on.
            _end(connection, is_rolled_back=is_closed)


# The blocks inside a `TestCase` stand for transactions, but neither change the mode nor commit.
@around(Atomic, "__enter__", "__exit__")
def _cross(block: Atomic, /, *args: Any, original: Method) -> None:
    try:
        original(block, *args)
    finally:
        if "django.test" in sys.modules:
            connection = get_connection(block.using)
            if not transaction_of(connection, reads=False):
                _end(connection)


def _watch_existing() -> None:
    """Finds the connections that precede these hooks. Django lists only the calling thread's."""
    classes: list[type] = [BaseDatabaseWrapper]
    for kind in classes:
        classes += kind.__subclasses__()
    own = connections.all(initialized_only=True)
    for found in (*own, *gc.get_referrers(*classes)):
        if issubclass(type(found), BaseDatabaseWrapper) and getattr(found, "connection", None):
            _watch(found)
            context = contextvars.copy_context()
            # Nothing is known of what its transaction has done so far.
            if transaction := context.run(transaction_of, found):
                transaction.write() if found in own else context.run(transaction.write)


if wrapping.is_enabled:
    for _name in _BULK_METHODS:
        setattr(CursorWrapper, _name, _BulkMethod(_name))
    connection_created.connect(_watch)
    # Reading `connections` before Django does could load partial settings.
    if "settings" in vars(connections):
        _watch_existing()

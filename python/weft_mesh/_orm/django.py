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
from .._transactions import current_load, report
from . import wrapping
from .routines import Statements, rows_of
from .wrapping import Method, around

# The attribute of a connection that has its transaction, or None.
_STATE = "_weft_mesh_transaction"
# Marks a connection while Django changes its mode, which on SQLite takes a `BEGIN` statement.
_OWN = "_weft_mesh_is_switching"
# The methods of drivers that Django passes through, and that can write.
_BULK_METHODS = ("copy", "copy_expert", "copy_from", "executescript")
_BEGIN = re.compile(r"\s*(begin|start\s+transaction)\b[^;]*;?\s*$", re.IGNORECASE)


class _Transaction(Statements):
    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        super().__init__(None)
        self._owner: Any = weakref.ref(connection)
        self.vendor, self.database = connection.vendor, connection.alias

    def ask(self) -> bool | None:
        is_usable = (owner := self._owner()) and owner.connection and not owner.needs_rollback
        return super().ask() if is_usable else None

    def driver_info(self) -> object:
        return getattr(self._owner().connection, "info", None)

    def query(self, statement: str) -> list[list[str]]:
        with self._owner().wrap_database_errors:
            return rows_of(self._owner().connection, statement)


def transaction_of(connection: BaseDatabaseWrapper) -> Statements | None:
    """Returns the connection's open transaction, which is about to read. Does not connect."""
    if not wrapping.is_enabled:
        wrapping.require_hooks()
    if (transaction := _enter(connection)) and not transaction.snapshot:
        transaction.snapshot = Snapshot()
    return transaction


def is_test_block(block: Atomic) -> bool:
    """Returns whether `TestCase` has opened the block. Its tests cache as if in autocommit mode."""
    return getattr(block, "_from_testcase", False)


def _enter(connection: BaseDatabaseWrapper) -> Statements | None:
    if connection.atomic_blocks:
        is_open = not is_test_block(connection.atomic_blocks[-1])
    elif connection.connection is None:
        is_open = not connection.settings_dict["AUTOCOMMIT"]
    else:
        is_open = not connection.autocommit
    if not is_open or (connection.closed_in_transaction and connection.connection):
        return None
    transaction: Statements | None = connection.__dict__.get(_STATE)
    if transaction is None:
        transaction = connection.__dict__[_STATE] = _Transaction(connection)
    transaction.enter()
    return transaction


def _end(connection: BaseDatabaseWrapper) -> None:
    if (transaction := connection.__dict__.pop(_STATE, None)) and (peer := transaction.end()):
        _peer.hand_over(peer)


def _note(cursor: CursorWrapper, statement: Any = None) -> None:
    """Precedes a statement. One without a text counts as a write."""
    transaction, db = transaction_of(cursor.db), cursor.db
    # Psycopg also accepts statements that are composed of objects, and reports invalid ones.
    if transaction and hasattr(statement, "as_string"):
        with contextlib.suppress(Exception):
            statement = statement.as_string(cursor.cursor)
    if load := current_load.get():
        load.is_dependent = True
        if db.vendor == "mysql" and not db.needs_rollback:
            (transaction or _Transaction(db)).prepare(statement)
    if transaction:
        transaction.note(statement, is_lazy=bool(getattr(cursor.cursor, "name", None)))
    elif isinstance(statement, str) and _BEGIN.match(statement) and _OWN not in vars(db):
        report("a transaction began with raw SQL instead of `atomic`")


def _execute(execute: Method, sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
    _note(context["cursor"], sql)
    return execute(sql, params, many, context)


def _watch(connection: BaseDatabaseWrapper, **_: object) -> None:
    if _execute not in connection.execute_wrappers:
        # The application's `execute_wrapper` blocks remove the last one.
        connection.execute_wrappers.insert(0, _execute)


def _bulk_method(name: str) -> property:
    def get(cursor: CursorWrapper) -> object:
        method = getattr(cursor.cursor, name)
        _note(cursor)
        return method

    return property(get)


@around(CursorWrapper, "callproc")
def _(original: Method) -> Method:
    def call(cursor: CursorWrapper, /, *args: Any, **kwargs: Any) -> Any:
        _note(cursor)
        return original(cursor, *args, **kwargs)

    return call


@around(BaseDatabaseWrapper, "commit")
def _(original: Method) -> Method:
    def commit(connection: BaseDatabaseWrapper) -> None:
        if transaction := connection.__dict__.get(_STATE):
            transaction.commit(lambda: original(connection), _peer.hand_over, IntegrityError)
        else:
            original(connection)
        # This precedes the `on_commit` callbacks, which may read the cache.
        _end(connection)

    return commit


@around(BaseDatabaseWrapper, "rollback")
def _(original: Method) -> Method:
    def roll_back(connection: BaseDatabaseWrapper) -> None:
        original(connection)
        _end(connection)

    return roll_back


@around(BaseDatabaseWrapper, "close", "set_autocommit")
def _(original: Method) -> Method:
    def switch(connection: BaseDatabaseWrapper, /, *args: Any, **kwargs: Any) -> None:
        try:
            connection.__dict__[_OWN] = True
            original(connection, *args, **kwargs)
        finally:
            connection.__dict__.pop(_OWN, None)
            if connection.autocommit or not (connection.connection and _enter(connection)):
                _end(connection)

    return switch


# The blocks inside a `TestCase` stand for transactions, but neither change the mode nor commit.
@around(Atomic, "__enter__", "__exit__")
def _(original: Method) -> Method:
    def cross(block: Atomic, /, *args: Any) -> None:
        try:
            original(block, *args)
        finally:
            if "django.test" in sys.modules and not _enter(it := get_connection(block.using)):
                _end(it)

    return cross


def _watch_existing() -> None:
    """Finds the connections that precede these hooks. Django lists only the calling thread's."""
    classes: list[type] = [BaseDatabaseWrapper]
    for kind in classes:
        classes += kind.__subclasses__()
    own = connections.all(initialized_only=True)
    for found in (*own, *gc.get_referrers(*classes)):
        if issubclass(type(found), BaseDatabaseWrapper) and getattr(found, "connection", None):
            _watch(found)
            _distrust(found) if found in own else contextvars.Context().run(_distrust, found)


def _distrust(connection: BaseDatabaseWrapper) -> None:
    """Presumes that a transaction has written before the hooks could see it."""
    if transaction := _enter(connection):
        transaction.write()


if wrapping.is_enabled:
    for _name in _BULK_METHODS:
        setattr(CursorWrapper, _name, _bulk_method(_name))
    connection_created.connect(_watch)
    # Reading `connections` before Django does could load partial settings.
    if "settings" in vars(connections):
        _watch_existing()

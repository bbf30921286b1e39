"""Finds out whether a query writes through a function or view of PostgreSQL or MySQL.

Only a call of a cache sends a statement for this. It uses the driver's connection, so that the ORM
does not see it.
"""

import contextlib
import functools
import math
import re
from typing import Any

from .._native import monotonic
from .._table import warn_once
from .._transactions import ABOUT_ROUTINE, ABOUT_UNSEEN, Transaction, current_load
from .sql import MEMO_LENGTH_MAX, Kind, kind_of, memoised_kind_of, plain_name, routines_in

# PostgreSQL assigns a transaction's ID at its first write.
_HAS_WRITTEN = "SELECT pg_catalog.txid_current_if_assigned() IS NOT NULL AS written"
# Whether a view or row policy calls a function that is neither built in nor written in C.
_HAS_VIEWS = (
    "EXISTS (SELECT FROM pg_catalog.pg_depend JOIN pg_catalog.pg_proc p ON p.oid = refobjid "
    "WHERE refclassid = 'pg_proc'::regclass AND refobjid >= 16384 AND prolang <> 13 "
    "AND classid IN ('pg_rewrite'::regclass, 'pg_policy'::regclass))"
)
# The states of a connection in libpq: idle in a transaction, in a failed one, and broken.
IN_TRANSACTION, FAILED, BROKEN = 2, 3, 4
# The SQLSTATE of a statement in a transaction that has already failed.
_ABORTED = "25P02"
_WRITING_FUNCTIONS = (
    "SELECT routine_name FROM information_schema.routines "
    "WHERE routine_type = 'FUNCTION' AND sql_data_access NOT IN ('NO SQL', 'READS SQL DATA')"
)
_VIEWS = (
    "SELECT table_name, view_definition FROM information_schema.views "
    "WHERE table_schema NOT IN ('mysql', 'sys')"
)
# The catalog is read again after this time, because a migration can change it.
CATALOG_AGE_MAX_S = 60
_CATALOGS_MAX = 64
# The distinct queries that a transaction keeps for a new catalog. A further one counts as a write.
_UNCHECKED_MAX = 4_096


class _Catalog:
    """What is known of the functions and views that may write in one database."""

    expires_at = -math.inf
    # For PostgreSQL.
    has_views = True
    # For MySQL.
    functions: frozenset[str] = frozenset()
    views: tuple[tuple[str, str], ...] = ()

    def may_have_views(self) -> bool:
        return self.has_views or _is_old(self)

    def writer_in(self, statement: str) -> str | None:
        """Returns such a function that the statement calls, directly or through views."""
        pending = [statement]
        for text in pending:
            if called := self.functions.intersection(routines_in(text)):
                return min(called)
            lower = text.lower()
            for name, definition in self.views:
                if name in lower and re.search(rf"\b{re.escape(name)}\b", lower):
                    if not definition:
                        warn_once(
                            f"cannot check the view {name!r} without the privilege SHOW VIEW; if "
                            "reading it writes, call `invalidate_on_commit` first"
                        )
                    elif definition not in pending:
                        pending.append(definition)
        return None


class Statements(Transaction):
    """The transaction of one connection, whose statements show whether it has written."""

    # The name of the server's dialect, and anything that identifies the database.
    vendor = ""
    database: object = None
    _unchecked: set[str] | None = None

    def note(self, statement: object, *, is_lazy: bool = False) -> None:
        """Precedes a statement. A lazy one has a server-side cursor, and runs later."""
        load, self.is_aborted = current_load.get(), False
        if self.has_written or not isinstance(statement, str):
            return self.use(writes=True)
        kind = (memoised_kind_of if len(statement) <= MEMO_LENGTH_MAX else kind_of)(statement)
        if kind is Kind.WRITE:
            return self.use(writes=True)
        if kind is Kind.OTHER:
            pass
        elif self.vendor == "postgresql":
            if kind is not Kind.QUERY:
                # A load has read its own cursors when it ends.
                is_pending = (is_lazy or kind is Kind.CURSOR) and not load
                self.write() if is_pending else self.suspect(ABOUT_ROUTINE)
            elif load and (self.number < load.number or _catalog(self.database).may_have_views()):
                # The caller may have used the driver's own cursor, and a view can write.
                self.suspect(ABOUT_UNSEEN)
        elif self.vendor in ("mariadb", "mysql"):
            self._check_in_mysql(statement)
        if load:
            self.use()

    def prepare(self, statement: object) -> None:
        """Precedes a statement of a load, in any mode, and keeps MySQL's catalog up to date.

        At another time, the rows of an earlier query could still occupy the connection.
        """
        if self.vendor not in ("mariadb", "mysql") or not _is_old(it := _catalog(self.database)):
            return
        # Reading it would change the result of a statement such as `SELECT FOUND_ROWS()`.
        if isinstance(statement, str) and ("from" in statement.lower() or routines_in(statement)):
            it.functions = frozenset(plain_name(row[0]) for row in self.query(_WRITING_FUNCTIONS))
            views = self.query(_VIEWS) if it.functions else []
            it.views = tuple((name.lower(), text) for name, text in views)
            it.expires_at = monotonic() + CATALOG_AGE_MAX_S

    def ask(self) -> bool | None:
        if (status := self.status()) != IN_TRANSACTION:
            self.is_aborted = status in (FAILED, BROKEN)
            return None
        is_old = _is_old(catalog := _catalog(self.database))
        try:
            [row] = self.query(f"{_HAS_WRITTEN}, {_HAS_VIEWS}" if is_old else _HAS_WRITTEN)
        except Exception as error:
            # Concealing another error would let the application commit an aborted transaction.
            if self.status() != BROKEN and getattr(error.__cause__, "sqlstate", None) != _ABORTED:
                raise
            self.is_aborted = True
            return None
        if is_old:
            catalog.has_views, catalog.expires_at = bool(row[1]), monotonic() + CATALOG_AGE_MAX_S
        return bool(row[0])

    def status(self) -> int | None:
        """Returns `status_of` the driver's connection, or None if the caller cannot use it."""
        raise NotImplementedError

    def query(self, statement: str) -> list[list[str]]:
        """Calls `rows_of` with the driver's connection, and raises the ORM's exceptions."""
        raise NotImplementedError

    def _check_in_mysql(self, statement: str) -> None:
        catalog, statements = _catalog(self.database), {statement}
        if _is_old(catalog):
            self._unchecked = self._unchecked or set()
            self._unchecked.add(statement)
        elif self._unchecked:
            statements, self._unchecked = statements | self._unchecked, None
        names = map(catalog.writer_in, statements) if catalog.functions else ()
        if (name := next(filter(None, names), None)) and current_load.get():
            warn_once(
                f"results that use the stored function {name!r} are not cached in transactions; if "
                "it does not write, declare it with READS SQL DATA"
            )
        if name or len(self._unchecked or ()) > _UNCHECKED_MAX:
            self.write()


def status_of(connection: Any) -> int:
    """Returns libpq's state of a connection. Only Psycopg reports one."""
    return getattr(getattr(connection, "info", None), "transaction_status", IN_TRANSACTION)


def rows_of(connection: Any, statement: str) -> list[list[str]]:
    """Runs a query on a driver's connection. False and NULL give an empty string."""
    with contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        rows = (it.values() if isinstance(it, dict) else it for it in cursor.fetchall())
        return [[_text(value or "") for value in row] for row in rows]


def _text(value: object) -> str:
    # MySQL's drivers can be set to return bytes.
    return value.decode(errors="replace") if isinstance(value, bytes | bytearray) else str(value)


@functools.lru_cache(_CATALOGS_MAX)
def _catalog(_database: object) -> _Catalog:
    return _Catalog()


def _is_old(catalog: _Catalog) -> bool:
    return monotonic() >= catalog.expires_at

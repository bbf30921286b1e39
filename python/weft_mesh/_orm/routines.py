"""Finds out whether a query writes through a function or view of PostgreSQL or MySQL.

Each check takes the driver's connection, so that the ORM does not see its queries.
"""

import contextlib
import functools
import re
from typing import Any

from .._native import monotonic
from .._table import warn_once
from .._transactions import current_reads
from .sql import plain_name, routines_in

# PostgreSQL assigns a transaction's ID at its first write.
_HAS_WRITTEN = "SELECT 1 WHERE pg_catalog.txid_current_if_assigned() IS NOT NULL"
_WRITING_FUNCTIONS = (
    "SELECT routine_name FROM information_schema.routines "
    "WHERE routine_type = 'FUNCTION' AND sql_data_access NOT IN ('NO SQL', 'READS SQL DATA')"
)
_VIEWS = (
    "SELECT table_name, view_definition FROM information_schema.views "
    "WHERE table_schema NOT IN ('mysql', 'sys')"
)
# A probe after another statement could precede `SET TRANSACTION`, which would then fail.
_QUERY = re.compile(r"\b(?:select|fetch|table)\b", re.IGNORECASE)
# The catalog is read again after this time, because a migration can change it.
_CATALOG_AGE_MAX_S = 60
_CATALOGS_MAX = 64


class _Catalog:
    """The stored functions of a MySQL server that may write, and the views that may call them."""

    is_loaded = False
    functions: set[str]
    views: list[tuple[str, str]]

    def load(self, connection: Any) -> None:
        self.functions = {plain_name(name) for (name,) in _query(connection, _WRITING_FUNCTIONS)}
        views = _query(connection, _VIEWS) if self.functions else []
        self.views, self.is_loaded = [(name.lower(), text) for name, text in views], True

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


def may_write_in_mysql(statement: str, connection: Any, database: object) -> bool:
    """Call it before the query, whose rows could otherwise still occupy the connection."""
    # Reading the catalog would change the result of a statement such as `SELECT FOUND_ROWS()`.
    if "from" not in statement.lower() and not routines_in(statement):
        return False
    catalog = _catalog(database, monotonic() // _CATALOG_AGE_MAX_S)
    if not catalog.is_loaded:
        catalog.load(connection)
    if (name := catalog.writer_in(statement)) and current_reads():
        warn_once(
            f"results that use the stored function {name!r} are not cached in transactions; if it "
            "does not write, declare it with READS SQL DATA"
        )
    return name is not None


def has_written_in_postgres(statement: str, connection: Any, *, is_lazy: bool) -> bool:
    """Call it after the query. A lazy one has a server-side cursor, and has not run yet."""
    reads = current_reads()
    if routines_in(statement):
        # The next load's probe covers a cursor of this load.
        if not reads and (is_lazy or statement.lstrip()[:7].lower() == "declare"):
            return True
    elif reads and reads.probed != id(connection) and _QUERY.search(statement):
        # An earlier query may have written through a view, so each load asks once.
        reads.probed = id(connection)
    else:
        return False
    return bool(_query(connection, _HAS_WRITTEN))


@functools.lru_cache(_CATALOGS_MAX)
def _catalog(_database: object, _period: float) -> _Catalog:
    return _Catalog()


def _query(connection: Any, statement: str) -> list[list[str]]:
    with contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        rows = (it.values() if isinstance(it, dict) else it for it in cursor.fetchall())
        return [[str(value or "") for value in row] for row in rows]

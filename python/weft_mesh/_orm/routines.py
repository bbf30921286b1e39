"""Finds out whether a query writes through a function of PostgreSQL or MySQL.

Each check takes the driver's connection, so that the ORM does not see its queries.
"""

import contextlib
import functools
from typing import Any

from .._table import warn_once
from .._transactions import current_reads
from .sql import plain_name, routines_in

# PostgreSQL assigns a transaction's ID at its first write.
_HAS_WRITTEN = "SELECT 1 WHERE pg_catalog.txid_current_if_assigned() IS NOT NULL"
_WRITING_FUNCTIONS = (
    "SELECT routine_name FROM information_schema.routines "
    "WHERE routine_type = 'FUNCTION' AND sql_data_access NOT IN ('NO SQL', 'READS SQL DATA')"
)
_VERDICTS_MAX = 1_024


def may_write_in_mysql(statement: str, connection: Any, database: object) -> bool:
    """Call it before the query. The catalog is read once for each function of a database."""
    for name in routines_in(statement):
        if not (verdict := _verdict(database, name)):
            rows = _query(connection, _WRITING_FUNCTIONS)
            names = (it for row in rows for it in (row.values() if isinstance(row, dict) else row))
            verdict.append(name in map(plain_name, map(str, names)))
        if verdict[0]:
            if current_reads():
                warn_once(
                    f"results that use the stored function {name!r} are not cached in "
                    "transactions; if it does not write, declare it with READS SQL DATA"
                )
            return True
    return False


def has_written_in_postgres(statement: str, connection: Any, *, is_lazy: bool) -> bool:
    """Call it after the query. A lazy one has a server-side cursor, and has not run yet."""
    if not routines_in(statement):
        return False
    if is_lazy or statement.lstrip()[:7].lower() == "declare":
        # A cached function is presumed to read, because it could otherwise never store a result.
        return current_reads() is None
    return bool(_query(connection, _HAS_WRITTEN))


@functools.lru_cache(_VERDICTS_MAX)
def _verdict(_database: object, _name: str) -> list[bool]:
    """Returns a list that is empty until the caller has added whether the function may write."""
    return []


def _query(connection: Any, statement: str) -> Any:
    with contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        return cursor.fetchall()

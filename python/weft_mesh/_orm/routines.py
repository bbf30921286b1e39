"""Finds out whether a query has written through a function in the database."""

import contextlib
from typing import Any

from .._transactions import Transaction, current_reads
from .sql import calls_routine

# PostgreSQL assigns a transaction's ID at its first write.
_PROBE = "SELECT 1 WHERE pg_catalog.txid_current_if_assigned() IS NOT NULL"
# A query cannot write in these.
_READ_ONLY_VENDORS = ("microsoft", "mssql", "oracle", "sqlite")


def check(transaction: Transaction, statement: str, vendor: str, connection: Any) -> None:
    """Records any write. Call it after the query, with the driver's connection."""
    if vendor in _READ_ONLY_VENDORS or not calls_routine(statement):
        return
    if vendor == "postgresql":
        with contextlib.closing(connection.cursor()) as cursor:
            cursor.execute(_PROBE)
            transaction.use(writes=cursor.fetchone() is not None)
    else:
        # A cached function is presumed to read, because it could otherwise never store a result.
        transaction.use(writes=current_reads() is None)

"""Reports the transactions of database drivers that no hook or block tracks."""

import contextlib
from collections.abc import Callable, Iterable
from typing import Any

from .. import _transactions
from .._table import warn_once

# Whether a connection is in a transaction, by the package of its class.
_PROBES: dict[str, Callable[[Any], object]] = {
    "asyncpg": lambda it: it.is_in_transaction(),
    "psycopg": lambda it: it.info.transaction_status,
    "psycopg2": lambda it: it.info.transaction_status,
    "sqlite3": lambda it: it.in_transaction,
}


def check_arguments(arguments: Iterable[object]) -> None:
    """Warns if an argument of a load is a connection with an untracked transaction."""
    for argument in arguments:
        package = str(type(argument).__module__).partition(".")[0]
        if probe := _PROBES.get(package):
            # The argument may be another object of the driver, or a closed connection.
            with contextlib.suppress(Exception):
                if probe(argument):
                    report(f"a cached function got a {package} connection in a transaction")


def report(cause: str) -> None:
    """Warns, unless the caller is in a block or in a transaction that has written."""
    if not (_transactions.has_written() or any(it.is_block for it in _transactions.entered())):
        warn_once(
            f"{cause}, so old or uncommitted rows could be cached; put writes in a `changing` "
            "block and other transactions in `snapshot`, in the thread or task that runs them"
        )

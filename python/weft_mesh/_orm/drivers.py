"""Finds the connections of a loader, and reports their transactions if nothing tracks them."""

import contextlib
import functools
from collections.abc import Callable, Iterable
from typing import Any

from .. import _native, _references, _transactions
from .._nesting import Producer
from .._table import warn_once

# Whether a connection is in a transaction, by the package of its class.
_PROBES: dict[str, Callable[[Any], object]] = {
    "aiosqlite": lambda it: it.in_transaction,
    "asyncpg": lambda it: it.is_in_transaction(),
    "psycopg": lambda it: it.info.transaction_status,
    "psycopg2": lambda it: it.info.transaction_status,
    # It does not record the status after a query that returns rows.
    "pymysql": lambda it: (
        it.server_status & 1 or (it._result.field_count and not it.get_autocommit())
    ),
    "sqlite3": lambda it: it.in_transaction,
}
_CLASS_ENDINGS = ("Connection", "ConnectionProxy", "Cursor", "Session", "connection", "cursor")
# A loader in which this many searches have found nothing is searched only at the interval.
_FIRST_SEARCHES = 8
_SEARCH_INTERVAL_S = 1.0
_MEMO_MAX = 4_096


class _Searches:
    """The outcome of the searches in one loader's code."""

    count, next_at, has_found = 0, 0.0, False


def sources(producer: Producer, loader: object, arguments: Iterable[object]) -> list[object]:
    """Returns a load's arguments, and the other sessions, rows and connections that it reaches."""
    found, now = {id(it): it for it in map(_sample, arguments)}, _native.monotonic()
    function = loader.func if isinstance(loader, functools.partial) else loader
    searches = _searches(id(producer), id(getattr(function, "__code__", type(function))))
    if searches.has_found or searches.count < _FIRST_SEARCHES or now >= searches.next_at:
        searches.count, searches.next_at = searches.count + 1, now + _SEARCH_INTERVAL_S
        for value in map(_sample, _references.reachable(loader)):
            if id(value) not in found and (_is_row(value) or _package_of(value)):
                found[id(value)], searches.has_found = value, True
    for value in found.values():
        if probe := _PROBES.get(package := _package_of(value)):
            # The connection may be closed, or belong to another thread.
            with contextlib.suppress(Exception):
                if probe(getattr(value, "connection", value)):
                    name = getattr(function, "__qualname__", f"the loader of {producer.name}")
                    report(f"{name} uses a {package} connection in a transaction")
    return list(found.values())


def report(cause: str) -> None:
    """Warns, unless the caller is in a block or in a transaction that has written."""
    if not (_transactions.has_written() or any(it.is_block for it in _transactions.entered())):
        warn_once(
            f"{cause}, so old or uncommitted rows could be cached; put writes in a `changing` "
            "block and other transactions in `snapshot`, in the thread or task that runs them"
        )


@functools.lru_cache(_MEMO_MAX)
def _searches(_producer: int, _code: int) -> _Searches:
    return _Searches()


def _sample(value: Any) -> object:
    """Returns the first ORM object of a collection that begins with one, or else the value."""
    first = value
    # A query can return a list of tuples.
    for _ in range(2):
        if vars(kind := type(first)).get("__module__") == "sqlalchemy.engine.row":
            first = next(iter(first), None)
        elif base := next((it for it in kind.__mro__ if it in (dict, list, set, tuple)), None):
            # Another thread may be changing it.
            with contextlib.suppress(RuntimeError):
                items = dict.values(first) if base is dict else vars(base)["__iter__"](first)
                first = next(iter(items), None)
        else:
            break
    return first if _is_row(first) else value


def _is_row(value: object) -> bool:
    return "__mapper__" in vars(type(value))


def _package_of(value: object) -> str:
    """Returns the package of a connection, cursor or session, or else an empty string."""
    for kind in type(value).__mro__:
        if kind.__name__.endswith(_CLASS_ENDINGS):
            package = str(kind.__module__).partition(".")[0]
            if package in _PROBES or package == "sqlalchemy":
                return package
    return ""

"""Finds the sessions, connections and rows that a loader may use. This runs only in a miss."""

import contextlib
import functools
import re
import types
from collections.abc import Callable, Iterable
from typing import Any

from . import _keys, _native, _references, _transactions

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
_CLASS_ENDINGS = (
    *("Connection", "ConnectionHandler", "ConnectionProxy", "Cursor", "CursorWrapper"),
    *("DatabaseWrapper", "Manager", "ManagerDescriptor", "Model", "QuerySet"),
    *("Session", "connection", "cursor", "session"),
    # No search can look inside asgiref's storage for a request.
    "Local",
)
_CODE = (types.BuiltinFunctionType, types.ModuleType, type, _native.Function)
# A loader in which this many searches have found nothing is searched only at the interval.
_FIRST_SEARCHES = 8
_SEARCH_INTERVAL_S = 1.0
_MEMO_MAX = 4_096


class _Searches:
    """The outcome of the searches in one loader's code."""

    count, next_at = 0, 0.0
    # Whether they have found anything of a database, and anything that has a transaction.
    has_database = has_source = False


def are_in_key(values: list[object], key: str) -> bool:
    """Returns whether each value, and each that a function among them encloses, is in the key."""
    pending = [*values]
    for value in pending:
        if type(value) is types.FunctionType:
            pending += (it for it in _references.bound_to(value) if id(it) not in map(id, pending))
        elif not issubclass(type(value), _CODE):
            try:
                text = _keys.has_key_type(value) and _keys.describe("key", value)[0]
            except (TypeError, ValueError):
                return False
            if not (text and text in key and _words(text) <= _words(key)):
                return False
    return True


def inputs(
    producer: object, loader: object, arguments: Iterable[object]
) -> tuple[list[object], bool]:
    """Returns a load's arguments and the database objects that it reaches, and if it has any."""
    found, now = [*map(_sample, arguments)], _native.monotonic()
    function = _function_of(loader)
    searches = _searches(id(producer), id(getattr(function, "__code__", type(function))))
    if searches.has_source or searches.count < _FIRST_SEARCHES or now >= searches.next_at:
        searches.count, searches.next_at = searches.count + 1, now + _SEARCH_INTERVAL_S
        for value in map(_sample, _references.reachable(loader)):
            if _is_row(value) or _package_of(type(value)) == "sqlalchemy":
                found.append(value)
                searches.has_database = searches.has_source = True
            elif _package_of(type(value)):
                searches.has_database = True
    return found, searches.has_database


def report_transactions(loader: object, arguments: Iterable[object]) -> None:
    """Warns of a driver's connection whose transaction nothing tracks."""
    for value in arguments:
        if probe := _PROBES.get(package := _package_of(type(value))):
            # The connection may be closed, or belong to another thread.
            with contextlib.suppress(Exception):
                if probe(getattr(value, "connection", value)):
                    name = getattr(_function_of(loader), "__qualname__", "a loader")
                    _transactions.report(f"{name} uses a {package} connection in a transaction")


def _words(text: str) -> set[str]:
    return set(re.findall(r"[^\W_]+", text))


def _function_of(loader: object) -> object:
    return loader.func if isinstance(loader, functools.partial) else loader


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


def _package_of(kind: type) -> str:
    """Returns the package of a connection, cursor, session or model, or else an empty string."""
    for base in kind.__mro__:
        if base.__name__.endswith(_CLASS_ENDINGS):
            package = str(base.__module__).partition(".")[0]
            if package in _PROBES or package in ("asgiref", "django", "sqlalchemy"):
                return package
    return ""

"""Decides whether and how a result can be stored."""

import itertools
import operator
import types
from collections.abc import Callable
from typing import Any, NamedTuple

from ._copies import Load, needs_copies, prepare
from ._table import warn_once
from ._transactions import PLAIN_TYPES

MISSING: Any = object()

# These raise TypeError. Other iterators only cause a warning, as `Cache.cached` documents.
_REFUSED = (types.GeneratorType, types.AsyncGeneratorType, types.CoroutineType, map, filter, zip)
_TEMPORARY_FILE = "_TemporaryFileWrapper"
_READERS = ("__next__", "__anext__", "fetchall")


class Copies(NamedTuple):
    """A result of which each hit gets a copy. `make` takes `data`, or else the hit's arguments."""

    make: Callable[..., Any]
    data: bytes | None = None


def encode(key: str, value: object, *, copy: bool | None, load: Load) -> object:
    """Returns what to store for a value, or MISSING. Raises TypeError if it cannot be cached."""
    is_lazy = hasattr(type(value), "_fetch_all") and getattr(value, "_result_cache", ()) is None
    if is_lazy and not copy:
        warn_once(
            "a cached QuerySet has not been evaluated, so all callers get the rows that the "
            "first reader's transaction sees; return `list(queryset)`"
        )
    try:
        if copy is not False and needs_copies(value):
            return Copies(prepare(value, load, is_deep=bool(copy)))
    except Exception as error:  # noqa: BLE001 - copying can run the application's code
        warn_once(f"a {type(value).__name__} is not cached, as it cannot be copied: {error}")
        return MISSING
    return _encode_other(key, value, copy)


def _encode_other(key: str, value: object, copy: bool | None) -> object:
    is_single_use = type(value) not in PLAIN_TYPES and _is_single_use(value)
    if copy:
        import pickle  # Most workers do not need it.

        try:
            return Copies(pickle.loads, pickle.dumps(value, pickle.HIGHEST_PROTOCOL))
        except (pickle.PicklingError, AttributeError, TypeError) as error:
            if not is_single_use:
                message = f"cannot copy the value for the key {key[:80]!r}: {error}"
                raise TypeError(message) from error
    if not is_single_use:
        return value
    kind = type(value).__name__
    # Programs share these on purpose. A temporary file lasts only as long as its object.
    is_shared = isinstance(value, itertools.count | itertools.cycle) or kind == _TEMPORARY_FILE
    if is_shared and not copy:
        warn_once(f"the callers of a cached function share one position in its {kind}")
        return value
    if not isinstance(value, _REFUSED):
        warn_once(f"a {kind} is not cached, as callers would share its state; return its data")
        return MISSING
    if isinstance(value, types.CoroutineType):
        value.close()
    raise TypeError(
        f"cannot cache the {kind} for the key {key[:80]!r}, because it can be used only once; "
        "return a list, or await it in an `async def` loader or wrapper"
    )


def _is_single_use(value: object) -> bool:
    """Looks at the type first, because reading an attribute would evaluate a lazy object."""
    if type(value) is itertools.repeat:
        return operator.length_hint(value, -1) >= 0
    # A proxy has the methods of every type, and reports its target's class.
    return _has_position(type(value)) and _has_position(value.__class__)


def _has_position(kind: type) -> bool:
    classes = kind.__mro__
    # A mock has every method. Django's cursor has none, and a Query is tied to one session.
    modules = {it.__module__ for it in classes}
    return modules.isdisjoint(("unittest.mock", "mock.mock")) and (
        not modules.isdisjoint(("django.db.backends.utils", "sqlalchemy.orm.query"))
        or types.CoroutineType in classes
        or kind.__name__ == _TEMPORARY_FILE
        or any(name in vars(it) for it in classes for name in _READERS)
    )

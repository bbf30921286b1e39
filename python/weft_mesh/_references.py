"""Finds the objects that a function may use, without running it or any property.

The search follows only the globals, attributes and items that the code names, and continues in the
application's functions among them. It therefore ignores a pool's other connections.
"""

import contextlib
import functools
import gc
import sys
import threading
import types
from collections.abc import Iterable, Iterator, Mapping
from contextvars import ContextVar
from typing import Any

from . import _project

# The objects that one search finds, nearest first. A connection is rarely further away.
_OBJECTS_MAX = 128
# A longer tuple is data, and not the arguments of a call.
_TUPLE_MAX = 8
_MEMO_MAX = 1_024
_ATOMS = frozenset({bool, bytes, float, int, str, type(None), types.BuiltinFunctionType})
# Any use of one of these reaches all its parts.
_WRAPPERS = frozenset({classmethod, property, staticmethod, types.MethodType})
# These packages have hooks, so the connections inside their objects are already tracked.
_OPAQUE = ("django.db.", "django.utils.connection.", "sqlalchemy.", f"{__package__}.")
# Code uses these without naming them. The last three are behind the proxies of Django and Flask.
_LINKS = ("__call__", "__wrapped__", "_wrapped", "_LocalProxy__wrapped", "app")
_SLOTS = (types.GetSetDescriptorType, types.MemberDescriptorType)


def reachable(loader: Any) -> list[object]:
    """Searches breadth first. Each function adds names, which also apply to earlier objects."""
    root = loader.func if isinstance(loader, functools.partial) else loader
    package = str(getattr(root, "__module__", "")).partition(".")[0]
    found: dict[int, object] = {}
    # A dictionary can have a connection for each thread.
    names: set[Any] = {*_LINKS, threading.get_ident()}
    scopes: list[tuple[Mapping[str, Any], object]] = []
    pending, count = [loader], -1
    while len(found) > count:
        count = len(found)
        for value in pending:
            # An unusual object must not fail the application's call.
            with contextlib.suppress(Exception):
                if id(value) not in found and len(found) < _OBJECTS_MAX:
                    found[id(value)] = value
                    scopes += [(scope, value) for scope in _scopes_of(value)]
                    pending += (
                        it for it in _parts(value, package, names) if type(it) not in _ATOMS
                    )
        pending = [it for it in _named(scopes, names) if type(it) not in _ATOMS]
    return list(found.values())


def bound_to(function: Any) -> Iterator[object]:
    """Yields the values that are bound to a function or a partial object."""
    if type(function) is functools.partial:
        yield from (*bound_to(function.func), *function.args, *function.keywords.values())
    elif type(function) is types.FunctionType:
        yield from (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        yield from gc.get_referents(*function.__closure__ or ())
    else:
        yield getattr(function, "__self__", function)


def _parts(value: Any, package: str, names: set[Any]) -> Iterable[object]:
    """Returns the objects that any use of the value reaches, and adds the names in its code."""
    if (kind := type(value)) is types.FunctionType:
        top = str(value.__globals__.get("__name__")).partition(".")[0]
        is_library = top in (__package__, *sys.stdlib_module_names)
        if top != package and (is_library or _is_installed(value.__code__.co_filename)):
            return ()
        names |= (own := _names_of(value.__code__))
        return (*map(value.__globals__.get, own), *bound_to(value))
    if kind is functools.partial:
        return (value.func, *bound_to(value))
    if kind in _WRAPPERS or (kind is tuple and len(value) <= _TUPLE_MAX):
        return gc.get_referents(value)
    return [value.get()] if kind is ContextVar else ()


def _named(scopes: list[tuple[Mapping[str, Any], object]], names: set[Any]) -> Iterator[object]:
    for scope, owner in scopes:
        for value in map(scope.get, filter(scope.__contains__, names)):
            with contextlib.suppress(AttributeError, TypeError):
                yield value.__get__(owner) if type(value) is types.MemberDescriptorType else value


def _scopes_of(value: Any) -> list[Mapping[str, Any]]:
    kind: Any = type(value)
    if kind in (dict, types.FunctionType):
        return [value if kind is dict else vars(value)]
    scopes, read = _layout(value if issubclass(kind, type) else kind)
    own = read(value) if read and not issubclass(kind, type) else None
    return [own, *scopes] if type(own) is dict else scopes


@functools.lru_cache(_MEMO_MAX)
def _layout(kind: type) -> tuple[list[Mapping[str, Any]], Any]:
    """Returns the namespaces of a class, and any safe way to read that of an instance."""
    classes = [it for it in kind.__mro__[:-1] if not f"{it.__module__}.".startswith(_OPAQUE)]
    if kind not in classes:
        return [], None
    scopes: list[Mapping[str, Any]] = [vars(it) for it in classes]
    if any(it.__module__ in ("_thread", "gevent._gevent_clocal", "gevent.local") for it in classes):
        return scopes, vars
    slot = next((vars(it)["__dict__"] for it in kind.__mro__ if "__dict__" in vars(it)), None)
    # A proxy that is written in C can evaluate its target to get the dictionary.
    is_safe = isinstance(slot, _SLOTS) and not any("__factory__" in it for it in scopes)
    return scopes, slot.__get__ if slot and is_safe else None


@functools.lru_cache(_MEMO_MAX)
def _names_of(code: types.CodeType) -> set[str]:
    """Returns the names that may be globals, attributes or items."""
    # A library's property often returns the attribute with an underscore before its name.
    names = {prefix + name for name in code.co_names for prefix in ("", "_")}
    inner = (_names_of(it) for it in code.co_consts if isinstance(it, types.CodeType))
    return names.union(*inner, (it for it in code.co_consts if isinstance(it, str)))


_is_installed = functools.lru_cache(_MEMO_MAX)(_project.is_installed)

"""Finds the objects that a function may use, without running it or any property.

The search follows only the globals, attributes and items that the code names, and continues in the
application's functions among them. It therefore ignores a pool's other connections.
"""

import contextlib
import functools
import sys
import threading
import types
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from . import _project

# The objects that one search finds, nearest first. A connection is rarely further away.
_OBJECTS_MAX = 128
# A longer tuple is data, and not the arguments of a call.
_TUPLE_MAX = 8
_MEMO_MAX = 1_024
_ATOMS = frozenset({bool, bytes, float, int, str, types.BuiltinFunctionType})
# These packages have hooks, so the connections inside their objects are already tracked.
_OPAQUE = ("django.db.", "django.utils.connection.", "sqlalchemy.", f"{__package__}.")
# Code uses these without naming them. The last two are behind Flask's `g` and `current_app`.
_LINKS = ("__call__", "_LocalProxy__wrapped", "app")
_SLOTS = (types.GetSetDescriptorType, types.MemberDescriptorType)


def reachable(function: object) -> list[object]:
    """Returns the objects that the function can reach from its variables."""
    return _Search(function).run([function])


def bound_to(function: types.FunctionType) -> Iterator[object]:
    """Yields the function's default values, and those of the variables that it encloses."""
    yield from (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):
            yield cell.cell_contents


class _Search:
    """A breadth-first search. Each function adds names, which also apply to earlier objects."""

    def __init__(self, function: object) -> None:
        root = function.func if isinstance(function, functools.partial) else function
        self._package = str(getattr(root, "__module__", "")).partition(".")[0]
        # A dictionary can have a connection for each thread.
        self._names: set[Any] = {*_LINKS, threading.get_ident()}
        # Each namespace, the object that it belongs to, and the names that have been followed.
        self._scopes: list[tuple[Mapping[str, Any], object, set[str]]] = []

    def run(self, pending: list[object]) -> list[object]:
        found: dict[int, object] = {}
        while pending:
            for value in pending:
                if value is None or id(value) in found or len(found) == _OBJECTS_MAX:
                    continue
                # An unusual object must not fail the application's call.
                with contextlib.suppress(Exception):
                    if type(value) not in _ATOMS:
                        found[id(value)] = value
                        pending += self._open(value)
            pending = list(self._named())
        return list(found.values())

    def _named(self) -> Iterator[object]:
        for scope, owner, followed in self._scopes:
            for name in filter(scope.__contains__, self._names - followed):
                followed.add(name)
                if type(value := scope.get(name)) is types.MemberDescriptorType:
                    with contextlib.suppress(AttributeError, TypeError):
                        yield value.__get__(owner)
                else:
                    yield value

    def _open(self, value: Any) -> Iterable[object]:
        """Returns the parts that any use of the value reaches, and adds its namespaces."""
        if (kind := type(value)) is types.FunctionType:
            return self._open_function(value)
        if parts := _PARTS.get(kind):
            return parts(value)
        self._scopes += [(scope, value, set()) for scope in _scopes_of(value)]
        return ()

    def _open_function(self, function: types.FunctionType) -> Iterator[object]:
        yield vars(function).get("__wrapped__")
        code, variables = function.__code__, function.__globals__
        package = str(variables.get("__name__")).partition(".")[0]
        if package != self._package and _is_library(package, code.co_filename):
            return
        self._names |= (names := _names_of(code))
        yield from map(variables.get, names)
        yield from bound_to(function)


_PARTS: dict[type, Callable[[Any], Iterable[object]]] = {
    ContextVar: lambda it: [it.get()],
    classmethod: lambda it: [it.__func__],
    functools.partial: lambda it: [it.func, *it.args, *it.keywords.values()],
    list: lambda _: (),
    property: lambda it: [it.fget],
    staticmethod: lambda it: [it.__func__],
    tuple: lambda it: it if len(it) <= _TUPLE_MAX else (),
    types.MethodType: lambda it: [it.__func__, it.__self__],
}


def _scopes_of(value: Any) -> list[Mapping[str, Any]]:
    kind: Any = type(value)
    if kind is dict:
        return [value]
    if issubclass(kind, type):
        return _layout(value)[0]
    scopes, read = _layout(kind)
    own = read(value) if read else None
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
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            names |= _names_of(constant)
        elif isinstance(constant, str) and constant.isidentifier():
            names.add(constant)
    return names


@functools.lru_cache(_MEMO_MAX)
def _is_library(package: str, file: str) -> bool:
    if package in (__package__, *sys.stdlib_module_names) or _project.is_installed(file):
        return True
    # `pip install --target` can use any directory.
    directories = (it.parent for it in Path(file).parents if it.name == package)
    return any(any(it.glob(f"{package}[-_]*.dist-info")) for it in directories)

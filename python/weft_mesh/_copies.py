"""Gives each caller its own copy of a model, a mapped object or a response.

Frameworks change these in place: middleware adds a cookie, and a commit expires an object. A miss
returns the loader's result and stores a private copy, which each hit copies again.

Pickle and `deepcopy` cannot do this. They reject unrendered responses, evaluate or empty a
QuerySet, and would also copy the values that callers share on purpose.
"""

import collections
import contextlib
import copy
import functools
import gc
import operator
import types
from collections.abc import Callable, Sequence
from typing import Any, Literal, NamedTuple

from ._references import bound_to

# More classes than an application's results normally have. Others are examined again.
_CLASSES_MAX = 1024
_ATOMS = frozenset({type(None), bool, bytes, float, int, object, str})
_CONTAINERS = (collections.OrderedDict, dict, list, set, tuple, frozenset)
_LOADERS = (functools.partial, types.FunctionType, types.MethodType)
# Applications sometimes delete this attribute to serialise a mapped object.
_MAPPED_STATE = "_sa_instance_state"

# Says how an object is copied. Reading an enum's members would slow each hit down.
_Role = Literal[
    "model", "mapped", "query_set", "response", "part", "row", "query", "request", "shared", "once"
]
# A result is copied if it has an object with one of these roles.
_MUTATED = ("model", "mapped", "query_set", "response")
# Classes are known by their package and name, so that no framework is imported.
_ROLES: dict[str, _Role] = {
    "django.Model": "model",
    "django.QuerySet": "query_set",
    "django.RawQuerySet": "query_set",
    "django.HttpResponseBase": "response",
    "starlette.Response": "response",
    "werkzeug.Response": "response",
    "django.ModelState": "part",
    "django.ResponseHeaders": "part",
    "starlette.BackgroundTask": "part",
    "starlette.Headers": "part",
    "werkzeug.Headers": "part",
    "sqlalchemy.BaseRow": "row",
    "django.Query": "query",
    "django.HttpRequest": "request",
    "datetime.date": "shared",
    "decimal.Decimal": "shared",
    "uuid.UUID": "shared",
    "rest_framework.BaseSerializer": "shared",
    "werkzeug.LocalProxy": "shared",
}
# The attributes that tie an object to its original's surroundings, which a copy does not get.
_LINKS = {
    "django.ModelState": ("peers", "related_managers_cache"),
    "django.QuerySet": ("_fetch_all", "__deepcopy__"),
    "django.RawQuerySet": ("_fetch_all", "__deepcopy__"),
    "sqlalchemy.MutableBase": ("_parents",),
}


class Load(NamedTuple):
    """A call's arguments, and a function that returns whether the cache still has its key."""

    arguments: Sequence[object] = ()
    is_cached: Callable[[], bool] = bool


def needs_copies(value: object) -> bool:
    """Returns whether a value is a model, mapped object or response, or a container with one."""
    level, seen = [value], set[int]()
    # The collector tracks no string or number. These functions run none of the application's code.
    while level := list(filter(gc.is_tracked, level)):
        classes = {it: _describe(it) for it in set(map(type, level))}
        if any(it.role in _MUTATED for it in classes.values()):
            return True
        kinds = {kind for kind, it in classes.items() if it.container or it.role == "row"}
        found = {id(it): it for it in level if type(it) in kinds and id(it) not in seen}
        seen.update(found)
        level = gc.get_referents(*found.values())
    return False


def prepare(value: object, load: Load, *, is_deep: bool) -> Callable[..., Any]:
    """Copies a result, or raises. Returns a function that copies it for a call's arguments.

    `is_deep` also copies the result's other values, and evaluates its QuerySets.
    """
    copier = _Copier(load, {}, is_storing=True, evaluates=is_deep)
    stored, shared, is_cached = copier.run(value, is_deep), copier.shared, load.is_cached

    def copy_for(instance: object, args: Any, kwargs: Any) -> Any:
        hit = Load([instance, *(args or ()), *(kwargs or {}).values()], is_cached)
        return _Copier(hit, shared).run(stored, is_deep)

    return copy_for


class _Class(NamedTuple):
    """How to copy the instances of a class. `container` is the built-in one that it extends."""

    role: _Role | None
    container: Any
    slots: list[types.MemberDescriptorType]
    links: list[str]


def _examine(kind: type) -> _Class:
    names = [f"{str(it.__module__).partition('.')[0]}.{it.__name__}" for it in kind.__mro__]
    is_iterator = any("__next__" in vars(it) or "__anext__" in vars(it) for it in kind.__mro__)
    role = next((_ROLES[it] for it in names if it in _ROLES), "once" if is_iterator else None)
    members = [member for it in kind.__mro__ for member in vars(it).values()]
    return _Class(
        "mapped" if "_sa_class_manager" in vars(kind) else role,
        next((it for it in _CONTAINERS if it in kind.__mro__), None),
        [it for it in members if type(it) is types.MemberDescriptorType],
        ["_sa_adapter", *(link for it in names for link in _LINKS.get(it, ()))],
    )


_describe: Callable[[type], _Class] = functools.lru_cache(_CLASSES_MAX)(_examine)


class _Copier:
    """Makes one copy, for the cache or for a caller.

    A deep copy includes objects of unknown classes. A model's attributes are data and get one,
    whereas a response also refers to views, templates and callbacks.
    """

    def __init__(
        self,
        call: Load,
        shared: dict[int, Any],
        *,
        is_storing: bool = False,
        evaluates: bool = False,
    ) -> None:
        self._call, self._is_storing, self._evaluates = call, is_storing, evaluates
        # The copies by the `id` of their originals, as `deepcopy` expects them.
        self._memo = shared.copy()
        # The objects that could not be copied, which hits need not try again.
        self.shared: dict[int, Any] = {}
        # Models are completed in a loop, as a chain of relations can exceed the recursion limit.
        self._unfinished: list[tuple[Any, Any, _Class]] = []
        self._mapped: Any = None

    def run(self, value: object, is_deep: bool) -> Any:
        """Returns the complete copy."""
        result = self._copy(value, is_deep)
        for original, clone, kind in self._unfinished:
            if _MAPPED_STATE not in vars(original):
                self._fill(original, clone, kind, True)
            elif self._mapped.finish(original, clone, self._copy) and kind.slots:
                self._fill_slots(original, clone, kind, True)
        if self._mapped:
            self._mapped.attach()
        return result

    def _copy(self, value: Any, is_deep: bool = True) -> Any:
        if type(value) in _ATOMS:
            return value
        if id(value) in self._memo:
            return self._memo[id(value)]
        if (kind := _describe(type(value))).role == "shared":
            return value
        if kind.container in (tuple, frozenset):
            items = [self._copy(it, is_deep) for it in value]
            is_same = all(map(operator.is_, items, value))
            return value if is_same else kind.container.__new__(type(value), items)
        if kind.role in ("model", "mapped"):
            return self._begin_model(value, kind)
        if kind.container or kind.role in ("query_set", "response", "part"):
            return self._copy_object(value, kind, is_deep)
        return self._copy_other(value, kind.role, is_deep)

    def _begin_model(self, value: Any, kind: _Class) -> Any:
        """Returns a shallow copy, which already has the hash that a set needs."""
        if _MAPPED_STATE not in vars(value):
            clone = object.__new__(type(value))
            vars(clone).update(vars(value))
        else:
            if not self._mapped:
                from ._orm.sqlalchemy_copies import MappedCopier

                self._mapped = MappedCopier(self._given(), self._call.is_cached, self._is_storing)
            clone = self._mapped.begin(value)
        self._memo[id(value)] = clone
        self._unfinished.append((value, clone, kind))
        return clone

    def _copy_object(self, value: Any, kind: _Class, is_deep: bool) -> Any:
        """Bypasses the methods of subclasses, which can validate, log changes or be read-only."""
        base: Any = kind.container or object
        clone = self._memo[id(value)] = base.__new__(type(value))
        if base is list:
            list.extend(clone, [self._copy(it, is_deep) for it in list.__iter__(value)])
        elif base is set:
            set.update(clone, [self._copy(it, False) for it in value])
        elif base is not object:
            for key, item in base.items(value):
                base.__setitem__(clone, self._copy(key, False), self._copy(item, is_deep))
        elif kind.role == "response" and _is_streamed(vars(value)):
            raise TypeError("a streaming response can be sent only once")
        elif kind.role == "query_set" and self._evaluates:
            value._fetch_all()
        if type(value) is not base:
            self._fill(value, clone, kind, base is not object)
        if kind.role == "query_set" and clone._result_cache is None and not self._is_storing:
            vars(clone)["_fetch_all"] = functools.partial(_fetch_once, value, clone)
            vars(clone)["__deepcopy__"] = lambda _: _Copier(Load(), {}).run(value, False)
        return clone

    def _copy_other(self, value: Any, role: _Role | None, is_deep: bool) -> Any:
        if role == "row":
            restore, (row_class, state) = value.__reduce__()
            return restore(row_class, state | {"_data": self._copy(state["_data"], is_deep)})
        if role == "request":
            # A template is rendered later, and must not get the loading request's user or token.
            return next((it for it in self._given() if _describe(type(it)).role == role), value)
        if is_deep or role == "query":
            size = len(self._memo)
            try:
                return copy.deepcopy(value, self._memo)
            except Exception:  # noqa: BLE001 - locks and clients are meant to be shared
                while len(self._memo) > size:
                    self._memo.popitem()
                self._memo[id(value)] = self.shared[id(value)] = value
        elif role == "once" and self._is_storing:
            raise TypeError(f"its {type(value).__name__} can be used only once")
        return value

    def _given(self) -> list[Any]:
        """Returns the arguments, or a loader's captured values, and then their attributes."""
        given: list[Any] = []
        for it in self._call.arguments:
            given += bound_to(it) if type(it) in _LOADERS else [it]
        # A proxy would resolve its target.
        owners = [it for it in given if _describe(type(it)).role != "shared"]
        for it in owners:
            given += getattr(it, "__dict__", {}).values()
        return given

    def _fill(self, value: Any, clone: Any, kind: _Class, is_deep: bool) -> None:
        self._fill_slots(value, clone, kind, is_deep)
        if type(value).__dictoffset__:
            attributes = vars(clone)
            for name, item in vars(value).copy().items():
                if name not in kind.links:
                    attributes[name] = item if type(item) in _ATOMS else self._copy(item, is_deep)

    def _fill_slots(self, value: Any, clone: Any, kind: _Class, is_deep: bool) -> None:
        for slot in kind.slots:
            with contextlib.suppress(AttributeError):
                slot.__set__(clone, self._copy(slot.__get__(value), is_deep))


def _is_streamed(attributes: dict[str, Any]) -> bool:
    """Looks for the body of Django's, Starlette's and Werkzeug's streaming responses."""
    if "_iterator" in attributes or "body_iterator" in attributes:
        return True
    return "direct_passthrough" in attributes and type(attributes["response"]) not in (list, tuple)


def _fetch_once(stored: Any, query_set: Any) -> None:
    """Evaluates a caller's copy of a lazy QuerySet. Only the first to do so runs the query."""
    del query_set._fetch_all, query_set.__deepcopy__
    if stored._result_cache is None:
        # Other threads must not see it half evaluated.
        (private := _Copier(Load(), {}, is_storing=True).run(stored, False))._fetch_all()
        vars(stored).update(vars(private))
    vars(query_set).update(vars(_Copier(Load(), {}).run(stored, False)))

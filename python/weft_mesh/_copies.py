"""Gives each caller its own copy of a model, a mapped object or a response.

Frameworks change these in place: middleware adds a cookie, and a commit expires an object. A miss
returns the loader's result and stores a private copy, which each hit copies again.
"""

import collections
import contextlib
import copy
import functools
import gc
import operator
import types
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ._references import bound_to
from ._table import warn_once
from ._transactions import has_written

# More classes than an application's results normally have. Others are examined again.
_CLASSES_MAX = 1024
_ATOMS = frozenset({type(None), bool, bytes, float, int, object, str})
_BASES = (collections.OrderedDict, dict, list, set, tuple, frozenset, object)
_LOADERS = (functools.partial, types.FunctionType, types.MethodType)
# Applications sometimes delete this attribute to serialise a mapped object.
_MAPPED_STATE = "_sa_instance_state"
_SET_COOKIE = ("set-cookie", b"set-cookie")
# The first row that names a base class or a method says how an object is copied. Names need no
# import of a framework. Pickle and `deepcopy` would evaluate or empty a QuerySet.
_ROLES = (
    ("model", "django.Model _sa_class_manager"),
    ("query_set", "django.QuerySet django.RawQuerySet"),
    ("response", "django.HttpResponseBase starlette.Response werkzeug.Response"),
    ("container", "builtins.dict builtins.list builtins.set builtins.tuple builtins.frozenset"),
    ("page", "django.Page flask_sqlalchemy.Pagination"),
    ("part", "django.ModelState django.ResponseHeaders django.View werkzeug.Headers"),
    ("part", "starlette.BackgroundTask starlette.Headers"),
    ("row", "sqlalchemy.BaseRow"),
    ("query", "django.Query"),
    ("request", "django.HttpRequest"),
    ("api_request", "rest_framework.Request"),
    ("shared", "datetime.date decimal.Decimal uuid.UUID"),
    ("shared", "rest_framework.BaseSerializer werkzeug.LocalProxy"),
    ("iterator", "__next__ __anext__"),
)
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
        roles = {it: _describe(it)[0] for it in set(map(type, level))}
        if any(it in ("model", "query_set", "response") for it in roles.values()):
            return True
        kinds = {kind for kind, role in roles.items() if role in ("container", "page", "row")}
        found = {id(it): it for it in level if type(it) in kinds and id(it) not in seen}
        seen.update(found)
        level = gc.get_referents(*found.values())
    return False


def prepare(value: object, load: Load, *, is_deep: bool) -> Callable[..., Any]:
    """Copies a result, or raises. Returns a function that copies it for a call's arguments.

    `is_deep` also copies the result's other values, and evaluates its QuerySets.
    """
    memo: dict[int, Any] = {}
    stored = _Copier(load, memo, is_storing=True, evaluates=is_deep).run(value, is_deep)
    # Hits need not try again to copy these objects.
    shared, is_cached = {key: it for key, it in memo.items() if key == id(it)}, load.is_cached

    def copy_for(instance: object, args: Any, kwargs: Any) -> Any:
        hit = Load([instance, *(args or ()), *(kwargs or {}).values()], is_cached)
        return _Copier(hit, shared.copy()).run(stored, is_deep)

    return copy_for


def _examine(kind: type) -> tuple[str | None, Any, list[Any], list[str]]:
    """Returns a class's role, the built-in class that it extends, its slots and its links."""
    members = {name: member for it in kind.__mro__[::-1] for name, member in vars(it).items()}
    names = {f"{str(it.__module__).partition('.')[0]}.{it.__name__}" for it in kind.__mro__}
    role = next((role for role, row in _ROLES if {*names, *members} & {*row.split()}), None)
    slots = [it for it in members.values() if type(it) is types.MemberDescriptorType]
    links = ["_sa_adapter", *(link for it in names for link in _LINKS.get(it, ()))]
    return role, next(it for it in _BASES if it in kind.__mro__), slots, links


_describe: Callable[[type], Any] = functools.lru_cache(_CLASSES_MAX)(_examine)


class _Copier:
    """Makes one copy, for the cache or for a caller. `memo` is that of `deepcopy`.

    A deep copy includes objects of unknown classes. A model's attributes are data and get one,
    whereas a response also refers to templates and callbacks.
    """

    def __init__(
        self, call: Load, memo: dict[int, Any], *, is_storing: bool = False, evaluates: bool = False
    ) -> None:
        self._call, self._memo = call, memo
        self._is_storing, self._evaluates = is_storing, evaluates
        # Models are completed in a loop, as a chain of relations can exceed the recursion limit.
        self._unfinished: list[tuple[Any, Any]] = []
        self._mapped: Any = None

    def run(self, value: object, is_deep: bool = False) -> Any:
        """Returns the complete copy."""
        result = self._copy(value, is_deep)
        for original, clone in self._unfinished:
            self._fill(original, clone, True)
        if self._mapped:
            self._mapped.attach()
        return result

    def _copy(self, value: Any, is_deep: bool = True) -> Any:
        if type(value) in _ATOMS:
            return value
        role, base, _, _ = _describe(type(value))
        if role == "shared" or id(value) in self._memo:
            return self._memo.get(id(value), value)
        if role == "model":
            clone = self._memo[id(value)] = self._begin_model(value)
            self._unfinished.append((value, clone))
            return clone
        if base in (tuple, frozenset):
            items = [self._copy(it, is_deep) for it in value]
            is_same = all(map(operator.is_, items, value))
            return value if is_same else base.__new__(type(value), items)
        if role in ("container", "query_set", "response", "page", "part"):
            return self._copy_object(value, role, base, is_deep)
        return self._copy_other(value, role, is_deep)

    def _begin_model(self, value: Any) -> Any:
        """Returns a shallow copy, which already has the hash that a set needs."""
        if _MAPPED_STATE not in vars(value):
            vars(clone := object.__new__(type(value))).update(vars(value))
            return clone
        if not self._mapped:
            from ._orm.sqlalchemy_copies import MappedCopier

            self._mapped = MappedCopier(self._given(), self._call.is_cached, self._is_storing)
        return self._mapped.begin(value)

    def _copy_object(self, value: Any, role: str, base: Any, is_deep: bool) -> Any:
        """Bypasses the methods of subclasses, which can validate, log changes or be read-only."""
        clone = self._memo[id(value)] = base.__new__(type(value))
        if base in (list, set):
            is_deep = is_deep and base is list
            base.__init__(clone, [self._copy(it, is_deep) for it in base.__iter__(value)])
        elif base is not object:
            for key, item in base.items(value):
                base.__setitem__(clone, self._copy(key, False), self._copy(item, is_deep))
        elif role == "query_set" and self._evaluates:
            value._fetch_all()
        if type(value) is not base:
            self._fill(value, clone, base is not object)
        if role == "response" and self._is_storing:
            _check_response(vars(value), vars(clone))
        if role == "query_set" and clone._result_cache is None and not self._is_storing:
            clone._fetch_all = functools.partial(_fetch_once, value, clone)
            clone.__deepcopy__ = lambda _: _Copier(Load(), {}).run(value)
        return clone

    def _copy_other(self, value: Any, role: str | None, is_deep: bool) -> Any:
        if role == "row":
            restore, (row_class, state) = value.__reduce__()
            return restore(row_class, state | {"_data": self._copy(state["_data"], is_deep)})
        if role in ("request", "api_request"):
            # A template is rendered later, and must not get the loading request's user or token.
            requests = (it for it in self._given() if _describe(type(it))[0] == role)
            if (request := next(requests, None)) is None:
                return value
            return object.__new__(type(value)) if self._is_storing else request
        if is_deep or role == "query":
            size = len(self._memo)
            try:
                return copy.deepcopy(value, self._memo)
            except Exception:  # noqa: BLE001 - locks and clients are meant to be shared
                while len(self._memo) > size:
                    self._memo.popitem()
                self._memo[id(value)] = value
        elif role == "iterator" and self._is_storing:
            raise TypeError(f"its {type(value).__name__} can be used only once")
        return value

    def _given(self) -> list[Any]:
        """Returns the arguments, or a loader's captured values, and then their attributes."""
        given: list[Any] = []
        for it in self._call.arguments:
            given += bound_to(it) if type(it) in _LOADERS else [it]
        # A proxy would resolve its target.
        owners = [it for it in given if _describe(type(it))[0] != "shared"]
        return given + [value for it in owners for value in getattr(it, "__dict__", {}).values()]

    def _fill(self, value: Any, clone: Any, is_deep: bool) -> None:
        _, _, slots, links = _describe(type(value))
        values = vars(value).copy() if type(value).__dictoffset__ else {}
        if _MAPPED_STATE not in values:
            for name, item in values.items():
                if name not in links:
                    vars(clone)[name] = item if type(item) in _ATOMS else self._copy(item, is_deep)
        elif not self._mapped.finish(values, clone, self._copy):
            return
        for slot in slots:
            with contextlib.suppress(AttributeError):
                slot.__set__(clone, self._copy(slot.__get__(value), is_deep))


def _check_response(values: dict[str, Any], copied: dict[str, Any]) -> None:
    """Rejects Django's, Starlette's and Werkzeug's responses that another caller cannot send."""
    is_streamed = "direct_passthrough" in values and type(values["response"]) not in (list, tuple)
    if is_streamed or "_iterator" in values or "body_iterator" in values:
        raise TypeError("a streaming response can be sent only once")
    headers = values.get("raw_headers") or getattr(values.get("headers"), "_list", ())
    if values.get("cookies") or any(it.lower() in _SET_COOKIE for it, _ in headers):
        warn_once(
            "a cached response sets a cookie, which every caller with its key gets; if that is for "
            "one visitor, set it outside the cached function"
        )
    request, replaced = values.get("_request"), copied.get("_request")
    # REST framework has its own request, and needs it only for HTML.
    if "html" in (values.get("accepted_media_type") or ""):
        request, replaced = (it["renderer_context"]["request"] for it in (values, copied))
    if values.get("_is_rendered") is False and request is not None and request is replaced:
        raise TypeError("its template needs a request that is not among the arguments")


def _fetch_once(stored: Any, query_set: Any) -> None:
    """Evaluates a caller's copy of a lazy QuerySet. Only the first to do so runs the query."""
    del query_set._fetch_all, query_set.__deepcopy__
    if stored._result_cache is None and has_written():
        # Other callers must not get uncommitted rows.
        query_set._fetch_all()
        return
    if stored._result_cache is None:
        # Other threads must not see it half evaluated.
        (private := _Copier(Load(), {}, is_storing=True).run(stored))._fetch_all()
        vars(stored).update(vars(private))
    vars(query_set).update(vars(_Copier(Load(), {}).run(stored)))

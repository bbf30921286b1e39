"""The parameters that a function's callers pass, which a decorator below `cached` may change."""

import functools
import inspect
import itertools
import sys
from collections.abc import Collection, Iterable, Iterator
from inspect import Parameter
from types import FunctionType
from typing import Any

from ._keys import has_key_type

VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
# The wrappers of these packages pass their arguments on unchanged, but indirectly.
_TRANSPARENT = {"asgiref", "backoff", "functools", "pybreaker", "pydantic", "sentry_sdk"}
_TRANSPARENT |= {"stamina", "tenacity", "weft_mesh"}


class Signature:
    """A function's parameters, and how far they can be trusted. The hit path reads some fields."""

    def __init__(self, parameters: Iterable[Parameter], inner: "Signature | None" = None) -> None:
        self.parameters = {it.name: it for it in parameters}
        named = [it for it in self.parameters.values() if it.kind not in VARIADIC]
        self.positional = [it.name for it in named if it.kind in _POSITIONAL]
        self.defaults = {it.name: it.default for it in named if it.default is not it.empty}
        self.has_args = any(it.kind is it.VAR_POSITIONAL for it in self.parameters.values())
        self.has_kwargs = any(it.kind is it.VAR_KEYWORD for it in self.parameters.values())
        # Includes the parameters that wrappers supply.
        self.names: set[str] = {*self.parameters, *(inner.names if inner else ())}
        self.is_wrapped = inner is not None
        # False if a wrapper may insert, remove or move positional arguments.
        self.knows_positions: bool = inner.knows_positions if inner else True
        # False if a wrapper may supply another value for an argument that the caller omits.
        self.knows_defaults: bool = inner.knows_defaults if inner else True
        # The parameters for which a wrapper appears to do so.
        self.supplied: set[str] = {*inner.supplied} if inner else set()
        self.ignores_other_keywords = self.has_kwargs
        self.positional_max = sys.maxsize if self.has_args else len(self.positional)

    @functools.cached_property
    def keywords(self) -> dict[str, int]:
        """For each parameter, the most positional arguments with which it can be given by name."""
        limits: dict[object, int] = {
            Parameter.POSITIONAL_ONLY: -1,
            Parameter.KEYWORD_ONLY: sys.maxsize,
        }
        return {
            it.name: limits.get(it.kind, position)
            for position, it in enumerate(self.parameters.values())
            if it.kind not in VARIADIC
        }

    def by_position(self, args: tuple[Any, ...]) -> dict[str, Any]:
        """Names the positional arguments."""
        return dict(zip(self.positional, args, strict=False))

    def bind(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], used: Collection[str]
    ) -> dict[str, Any] | None:
        """Names a call's arguments. Returns None unless they fit, and give the `used` values."""
        named = self.by_position(args)
        if len(args) > self.positional_max:
            return None
        takes_others = self.ignores_other_keywords if self.knows_positions else self.has_kwargs
        for name, value in kwargs.items():
            if len(args) <= (limit := self.keywords.get(name, -1)):
                named[name] = value
            elif limit >= 0 or not takes_others:
                return None
        return named if all(name in named or name in self.defaults for name in used) else None

    def doubtful(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], used: Collection[str]
    ) -> dict[int | str, Any]:
        """Returns the other arguments that a wrapper may move to the `used` parameters."""
        if self.knows_positions or not used:
            return {}
        others: dict[int | str, Any] = dict(enumerate(args))
        for at, name in enumerate(self.positional):
            if name in used or name in ("self", "cls"):
                others.pop(at, None)
        if kwargs:
            others |= {name: it for name, it in kwargs.items() if name not in self.keywords}
        # An inserted argument needs a free position after the last one.
        following = self.positional[len(args) :]
        is_free = following[0] not in kwargs if following else self.has_args
        return others if is_free or any(map(has_key_type, others.values())) else {}

    def shifts(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], used: Collection[str]
    ) -> Iterator[dict[str, Any]]:
        """Yields the other ways in which a wrapper of unknown effect may name a call's arguments.

        It may insert some. Only with doubtful ones is it also presumed to remove or move any,
        since one invalidation would otherwise remove the entries of all permutations.
        """
        doubtful = self.doubtful(args, kwargs, used)
        for start, end in itertools.combinations(range(len(self.positional) + 1), 2):
            forms = [(*args[:start], *[object()] * (end - start), *args[start:])]
            if end < len(args) and any(map(has_key_type, doubtful.values())):
                forms.append(args[:start] + args[end:])
            yield from filter(None, (self.bind(form, kwargs, ()) for form in forms))
        for name, value in itertools.product(used, [*doubtful.values()][: len(self.parameters)]):
            yield self.by_position(args) | kwargs | {name: value}


def of(function: Any) -> Signature:
    """Returns the signature with which `function` is called."""
    if (target := _target_of(function)) is not None:
        inner = of(target)
        # A partial object that `wraps` its function would report the parameters that it binds.
        if isinstance(function, functools.partial):
            function = functools.partial(target, *function.args, **function.keywords)
        signature = Signature(_declared(function), inner if inner.is_wrapped else None)
        is_same = list(inner.parameters) == [it.name for it in _declared(target)]
        return signature if is_same else _unknown(signature)
    declared = _declared(function)
    if (wrapped := getattr(function, "__wrapped__", None)) is None:
        return Signature(declared)
    if [it.name for it in declared] != [it.name for it in _declared(wrapped)]:
        # The wrapper states its own `__signature__`.
        return Signature(declared)
    inner, is_function = of(wrapped), type(function) is FunctionType
    module = function.__globals__.get("__name__", "") if is_function else type(function).__module__
    if module.partition(".")[0] in _TRANSPARENT:
        return inner
    return _of_wrapper(function, wrapped, inner) if is_function else _unknown(inner)


def of_innermost(function: Any) -> Signature:
    """Returns the function's own signature, whatever its wrappers do."""
    return Signature(_declared(function))


def without_options(function: Any) -> Signature:
    """Omits the wrappers' own optional parameters, so that they do not change the default key."""
    signature, declared = of(function), {it.name for it in _declared(function)}
    if not (options := signature.defaults.keys() - declared):
        return signature
    kept, is_after_option = [], False
    for it in signature.parameters.values():
        if it.name in options:
            is_after_option = True
        elif is_after_option and it.kind in _POSITIONAL:
            kept.append(it.replace(kind=it.KEYWORD_ONLY))
        else:
            kept.append(it)
    return Signature(kept, signature)


def is_async(function: Any) -> bool:
    """Returns whether a function, or an object such as that of `sync_to_async`, is awaited."""
    if isinstance(function, functools.partial):
        return is_async(function.func)
    # Before Python 3.12, asyncio and asgiref mark such functions with an attribute.
    is_marked = type(getattr(function, "_is_coroutine", None)) is object
    return is_marked or any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))


def _target_of(function: Any) -> Any:
    """Returns the function to which a bound method, class or other object passes its call."""
    if isinstance(function, functools.partial):
        return function.func
    if hasattr(type(function), "__func__"):
        return function.__func__
    if hasattr(function, "__wrapped__"):
        return None
    call = function.__init__ if inspect.isclass(function) else type(function).__call__
    return call if hasattr(call, "__wrapped__") else None


def _declared(function: Any) -> list[Parameter]:
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # An annotation may name a class that does not exist yet.
        options["annotation_format"] = Format.STRING
    try:
        return list(inspect.signature(function, **options).parameters.values())
    except ValueError:
        # Some built-in functions have no signature.
        return _declared(lambda *args, **kwargs: None)


def _unknown(inner: Signature) -> Signature:
    signature = Signature(inner.parameters.values(), inner)
    signature.knows_positions = signature.knows_defaults = False
    return signature


def _of_wrapper(wrapper: FunctionType, wrapped: object, inner: Signature) -> Signature:
    """Matches the wrapper's parameters with the function's by name, and `*args` by position."""
    from . import _wrappers  # Most workers do not need it.

    # This copy lacks the attributes that `wraps` sets.
    bare = FunctionType(wrapper.__code__, {}, None, wrapper.__defaults__, wrapper.__closure__)
    bare.__kwdefaults__ = wrapper.__kwdefaults__
    own = Signature(_declared(bare))
    count = _wrappers.leading_arguments(wrapper, wrapped) if own.has_args else len(inner.positional)
    head = inner.positional[:count]
    has_other_names = any(name not in inner.parameters for name in own.positional)
    is_renamed = has_other_names and any(name not in own.parameters for name in head)
    # The positions that an unknown wrapper could fill must stay in the signature.
    if count is None or not inner.knows_positions or is_renamed:
        signature = _unknown(inner)
    else:
        signature = Signature(_merge(own, inner, head), inner)
        signature.knows_defaults &= _wrappers.keeps_keywords(wrapper) and all(
            signature.defaults.get(name, value) is value for name, value in own.defaults.items()
        )
    # Without `*args` or `**kwargs`, the wrapper alone decides on the parameters that it lacks.
    reached = _wrappers.texts(wrapper) if own.has_args or own.has_kwargs else {*inner.parameters}
    signature.supplied |= reached - own.parameters.keys()
    signature.supplied |= {name for name, value in own.defaults.items() if value is None}
    return signature


def _merge(own: Signature, inner: Signature, head: list[str]) -> list[Parameter]:
    """Returns the callers' parameters. The wrapper itself passes those in `head`."""
    mine, merged = own.parameters, {}
    for name, it in mine.items():
        # An option of the wrapper is not part of the default key.
        is_option = not (own.has_args or name in inner.parameters or it.default is it.empty)
        if it.kind not in _POSITIONAL or is_option:
            break
        merged[name] = it
    for name, it in inner.parameters.items():
        if name not in head:
            merged.setdefault(name, it)
        elif name in mine or (not own.has_args and (own.has_kwargs or name in inner.defaults)):
            merged.setdefault(name, it.replace(kind=it.KEYWORD_ONLY))
    for name, it in merged.items():
        default = mine.get(name, it).default
        # A wrapper's None usually stands for the function's default.
        if default is None or default is it.empty:
            default = inner.defaults.get(name, default)
        merged[name] = it.replace(default=default)
    return sorted(merged.values(), key=lambda it: it.kind not in _POSITIONAL)

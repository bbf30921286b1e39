"""A decorated function. Its hits are served by the native base class."""

import functools
import inspect
import itertools
import types
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from . import _native, _templates
from ._table import Invalidation, Table, check_key

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
S = TypeVar("S")

# With these, `inspect.iscoroutinefunction` and the frameworks that use it see the function's kind.
_FUNCTION_ATTRIBUTES = ("__code__", "__defaults__", "__kwdefaults__", "__globals__")
_owners = itertools.count(1)


class Cached(_native.Function, Generic[P, R]):
    """A function whose results are cached. `Cache.cached` creates it.

    `key` and `invalidate` take the parameters that the key uses, by name or in their order.
    """

    __name__: str
    __qualname__: str
    __wrapped__: Callable[P, R]
    _table: Table
    _owner: int
    _is_async: bool
    _key: _native.Template
    _tags: list[_native.Template]
    _parameters: list[str]
    _key_parameters: list[str]

    def __new__(
        cls, table: Table, function: Callable[P, R], key: str | None, tags: Sequence[str]
    ) -> "Cached[P, R]":
        name = getattr(function, "__qualname__", repr(function))
        if isinstance(function, classmethod | staticmethod | property) or not callable(function):
            raise TypeError(f"cannot cache {function!r}; put `cached` directly above the `def`")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"cannot cache the generator {name}; return a list instead")
        signature = inspect.signature(function)
        key = _templates.of_all_parameters(signature) if key is None else key
        template = _templates.parse("key", key, signature)
        tag_templates = [_templates.parse("tag", tag, signature).compile() for tag in tags]
        _claim(table, template.shape, key, function)
        owner, is_async = next(_owners), inspect.iscoroutinefunction(function)
        self = super().__new__(cls, table.store, compiled := template.compile(), owner, is_async)
        functools.update_wrapper(
            self, function, (*functools.WRAPPER_ASSIGNMENTS, *_FUNCTION_ATTRIBUTES)
        )
        self._table, self._owner, self._is_async = table, owner, is_async
        self._key, self._tags = compiled, tag_templates
        self._parameters = list(signature.parameters)
        used = {field.parameter for field in template.fields}
        self._key_parameters = [it for it in self._parameters if it in used]
        return self

    if TYPE_CHECKING:

        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R: ...

        @overload
        def __get__(self, instance: None, owner: type | None = None, /) -> "Cached[P, R]": ...
        @overload
        def __get__(
            self: "Cached[Concatenate[S, Q], R]", instance: S, owner: type | None = None, /
        ) -> "Cached[Q, R]": ...
        def __get__(self, instance: object, owner: type | None = None, /) -> Any: ...

    def key(self, /, *args: object, **kwargs: object) -> str:
        """Returns the key for these arguments, as Rust peers and `weft invalidate` spell it."""
        if len(args) > len(self._key_parameters):
            raise TypeError(
                f"the key of {self!r} uses only ({', '.join(self._key_parameters)}), but "
                f"{len(args)} arguments were given"
            )
        named = dict(zip(self._key_parameters, args, strict=False))
        for name in kwargs:
            if name in named or name not in self._parameters:
                raise TypeError(f"unexpected argument {name!r} for the key of {self!r}")
        return check_key(self._key.format((), named | kwargs))

    def invalidate(self, /, *args: object, **kwargs: object) -> None:
        """Removes the result for these arguments in every process. See `Cache.invalidate`."""
        self._table.invalidate(self._invalidation(self.key(*args, **kwargs)))

    async def invalidate_async(self, /, *args: object, **kwargs: object) -> None:
        """Like `invalidate`, without blocking the event loop."""
        await self._table.invalidate_async(self._invalidation(self.key(*args, **kwargs)))

    def __repr__(self) -> str:
        return f"<cached {getattr(self, '__qualname__', self.__wrapped__)}>"

    def __reduce__(self) -> str:
        return self.__qualname__

    @staticmethod
    def _invalidation(key: str) -> Invalidation:
        return lambda store: store.invalidate_keys([key])

    def _load(self, key: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Called by the base class for a miss, and for every call of a coroutine function."""
        loader: Callable[[], Any] = functools.partial(self.__wrapped__, *args, **kwargs)

        def tags() -> list[str]:
            return [tag.format(args, kwargs) for tag in self._tags]

        if self._is_async:
            return self._table.get_or_load_async(key, self._owner, tags, loader)
        return self._table.load(key, self._owner, tags(), loader)

    def _method_attribute(self, instance: object, name: str) -> Any:
        """Called by the base class for an attribute of a bound method."""
        if name == "__wrapped__":
            return types.MethodType(self.__wrapped__, instance)
        uses_instance = bool(self._parameters) and self._parameters[0] in self._key_parameters
        if uses_instance and name in ("key", "invalidate", "invalidate_async"):
            return functools.partial(getattr(self, name), instance)
        return getattr(self, name)


def _claim(table: Table, shape: tuple[str, ...], key: str, function: Callable[..., object]) -> None:
    """Refuses a second function with the same keys. A module that is run again may redefine one."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    name = getattr(function, "__qualname__", repr(function))
    identity = (name, code.co_filename if code else "")
    if (other := table.functions.setdefault(shape, identity)) != identity:
        raise ValueError(
            f"{name} and {other[0]} have the same keys in one cache ({key!r}); give each a prefix, "
            f"as in key='{name.rpartition('.')[2]}:{key}'"
        )

"""A decorated function. Its hits are served by the native base class."""

import functools
import inspect
import sys
import types
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, overload

from . import _counts, _moved_keys, _native, _orm, _signatures, _templates, _transactions
from ._blocks import Changing
from ._counts import Counts, FunctionStats
from ._keys import TAGS_MAX, Key, alias, check_key, has_key_type
from ._loads import Call, Miss, Producer, Tags
from ._moved_keys import MovedKeys, had_other_texts
from ._table import Change, Table, sequence, warn_once
from ._templates import Template
from ._values import MISSING

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
S = TypeVar("S", contravariant=True)
T = TypeVar("T", covariant=True)
_Takes = Callable[Concatenate[S, P], T]
KeyFunction = Callable[..., Key]

# With these, `inspect.iscoroutinefunction` and the frameworks that use it see the function's kind.
_FUNCTION_ATTRIBUTES = ("__code__", "__defaults__", "__kwdefaults__", "__globals__", "__closure__")
_KEY_METHODS = ("key", "invalidate", "invalidate_async", "changing", "_change")
# Whether `classmethod` lets the object below it bind itself.
_CLASSMETHOD_BINDS = sys.version_info < (3, 13)


class _OfClass(Protocol[S, P, T]):
    def __call__(self, /, cls: S, *args: P.args, **kwargs: P.kwargs) -> T: ...


class _OfSelf(Protocol[S, P, T]):
    def __call__(_, /, self: S, *args: P.args, **kwargs: P.kwargs) -> T: ...  # noqa: N805


class Cached(_native.Function, Generic[P, R]):
    """A function whose results are cached. `Cache.cached` creates it.

    `key`, `invalidate` and `changing` take the parameters that the key's template uses, by name or
    in their order and with their defaults, or else the arguments of the key function.
    """

    __name__: str
    __qualname__: str
    __wrapped__: Callable[P, R]
    _table: Table
    _producer: Producer
    _is_async: bool
    _signature: _signatures.Signature
    _key: Template
    _key_function: KeyFunction | None
    _moved: MovedKeys | None
    # The function's signature and the callers', if a wrapper's own argument could fill a field.
    _versions: list[_signatures.Signature]
    _tags: list[Template]
    # The templates that the application wrote, and so can spell in an invalidation.
    _written: list[Template]
    # Those of their parameters that a wrapper supplies if the caller does not.
    _supplied: set[str]
    # Why no call can be cached, if so.
    _obstacle: str | None
    # The parameters that identify a result. With a key function, these are the tags'.
    _used: list[str]
    # The parameter that a method's key takes from the instance, if any.
    _receiver: str | None
    _awaits_class = False

    def __new__(
        cls,
        producer: Producer,
        function: Callable[P, R],
        key: str | KeyFunction | None,
        tags: Sequence[str],
    ) -> "Cached[P, R]":
        table, name = producer.table, getattr(function, "__qualname__", repr(function))
        if isinstance(function, classmethod | staticmethod | property) or not callable(function):
            raise TypeError(f"cannot cache {function!r}; put `cached` directly above the `def`")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"cannot cache the generator {name}; return a list instead")
        signature = (_signatures.without_options if key is None else _signatures.of)(function)
        # A wrapper can have options of its own, which a given key is free to omit.
        if key is not None and signature.is_wrapped:
            signature.ignores_other_keywords = True
        own, moved = _signatures.of_innermost(function), None
        if obstacle := _moved_keys.obstacle(key, tags, signature, own):
            # The templates may name parameters that only the function itself has.
            signature = own
        tag_templates = [Template("tag", tag, signature) for tag in tags]
        if callable(key):
            template = Template("key", "{key}", _signatures.of(lambda key: None))
            used = {parameter for tag in tag_templates for parameter in tag.parameters}
        elif key is None and (candidate := MovedKeys(signature, own)).is_needed():
            template = Template("key", _templates.of_all_parameters(own), own)
            used, moved = set(signature.parameters), candidate
            _claim(table, template, name, function)
            if len(moved.counts) > 1:
                warn_once(
                    f"{name} has one key for each number of positional arguments, because of a "
                    "decorator below `cached`; use its `invalidate`, which removes them all, or "
                    "give `cached` a key template"
                )
        else:
            text = _templates.of_all_parameters(signature) if key is None else key
            used = (template := Template("key", text, signature)).parameters
            _claim(table, template, name, function)
            table.has_aliases |= not signature.knows_positions and used < {*signature.parameters}
        knows_values = signature.knows_defaults or used.isdisjoint(signature.defaults)
        written = [template, *tag_templates] if isinstance(key, str) else tag_templates
        supplied = {name for it in written for name in it.parameters & signature.supplied}
        is_indirect = callable(key) or moved or obstacle or supplied
        is_native = signature.knows_positions and knows_values and not is_indirect
        native, is_async = template.native if is_native else None, _signatures.is_async(function)
        counts = _counts_of(table, function, template)
        self = super().__new__(
            cls, table.store, counts, native, signature, next(sequence), is_async
        )
        functools.update_wrapper(
            self, function, (*functools.WRAPPER_ASSIGNMENTS, *_FUNCTION_ATTRIBUTES)
        )
        self._table, self._is_async, self._signature = table, is_async, signature
        self._key, self._tags = template, tag_templates
        self._written, self._supplied = written, supplied
        self._moved, self._obstacle = moved, obstacle
        is_own = {*own.parameters}.issuperset
        had_key = isinstance(key, str) and all(is_own(it.parameters) for it in written)
        self._versions = [own, signature] if had_key and not is_own(signature.positional) else []
        self._key_function = key if callable(key) else None
        self._used = [it for it in signature.parameters if it in used]
        first = next(iter(signature.parameters), None)
        self._receiver = first if callable(key) or first in used else None
        self._producer = producer._replace(counts=counts)
        self._join_class(name)
        _orm.install()
        return self

    if TYPE_CHECKING:

        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R: ...

        # Type checkers ignore `classmethod` and `staticmethod` above an object, so the first
        # parameter decides. They check less if its name does not, or if mypy has lost `Self`.
        @overload
        def __get__(self: _OfClass[type[S], Q, T], it: Any, of: type[S], /) -> "Cached[Q, T]": ...
        @overload
        def __get__(self: _OfClass[Any, Q, Any], it: Any, of: Any, /) -> "Cached[Q, Any]": ...
        @overload
        def __get__(self: _Takes[type[S], Q, T], it: Any, of: type[S], /) -> "Cached[..., T]": ...  # type: ignore[misc]
        @overload
        def __get__(self, it: None, of: Any = ..., /) -> "Cached[P, R]": ...
        @overload
        def __get__(self: _OfSelf[S, Q, T], it: S, of: Any = ..., /) -> "Cached[Q, T]": ...
        @overload
        def __get__(self: _OfSelf[Any, Q, Any], it: Any, of: Any, /) -> "Cached[Q, Any]": ...
        @overload
        def __get__(self: _Takes[S, Q, T], it: S, of: Any = ..., /) -> "Cached[..., T]": ...
        @overload
        def __get__(self, it: Any, of: Any = ..., /) -> "Cached[P, R]": ...
        def __get__(self: Any, it: Any, of: Any = ..., /) -> Any: ...

    else:

        @property
        def __class__(self) -> type:
            # While pydantic creates a model, it takes any attribute but a function for a field.
            return types.FunctionType if self._awaits_class else type(self)

    def key(self, /, *args: object, **kwargs: object) -> str:
        r"""Returns the key for these arguments, as Rust peers and `weft invalidate` spell it.

        Arguments have these texts, and any other type raises TypeError:

            str, int, enums derived from them   as is, so 42 and "42" are one key
            True, False, None                   true, false, \N
            UUID, date                          lowercase with hyphens, 2024-02-09
            float, Decimal                      \float(1.5), \decimal(1.5)
            bytes, Enum                         \bytes(ff), \enum(Size.SMALL)
            datetime                            \datetime(2024-02-09T12:00:00+00:00), UTC if aware
            tuple of these                      \tuple(int(1),str(a))

        `1` and `1.0` are thus different keys, as are `(42,)` and `("42",)`. Equal values of one
        type, such as `Decimal("1.5")` and `Decimal("1.50")`, have one key, so invalidating either
        removes the entry. A call with one still never gets the other's result.

        In a template with several fields, a backslash precedes each backslash or separator in a
        value. The separator is the first character between two fields, so with `"{a}:{b}"`, the
        arguments `"x:y"` and `"z"` give `x\:y:z`. In a template with one field, only a string that
        could be confused with None is escaped: `\N` gives `\\N`, `\\N` gives `\\\N`, and so on.

        An entry gets each tag both in this form and as an f-string would spell it. A key has at
        most 64 KiB, and an entry up to 64 tags of 256 bytes. A tag counts twice if its two
        spellings differ.
        """
        return self._keys(args, kwargs)[0]

    def invalidate(self, /, *args: object, **kwargs: object) -> None:
        """Removes the result for these arguments in every process. See `Cache.invalidate`."""
        _transactions.invalidate(self._change(*args, **kwargs))

    async def invalidate_async(self, /, *args: object, **kwargs: object) -> None:
        """Like `invalidate`, without blocking the event loop."""
        await _transactions.invalidate_async(self._change(*args, **kwargs))

    def changing(self, /, *args: object, **kwargs: object) -> Changing:
        """Invalidates the result for these arguments after a block. See `Cache.changing`."""
        return Changing(self._change(*args, **kwargs))

    def stats(self) -> FunctionStats:
        """Returns the outcomes of this function's calls in this process."""
        return FunctionStats(**_counts.total([self._producer.counts]))

    def __set_name__(self, _owner: type, _name: str) -> None:
        self._awaits_class = False

    def __repr__(self) -> str:
        return f"<cached {getattr(self, '__qualname__', self.__wrapped__)}>"

    def __reduce__(self) -> str:
        return self.__qualname__

    def _change(self, /, *args: object, **kwargs: object) -> Change:
        return Change(self._table, self._keys(args, kwargs))

    def _keys(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[str]:
        """Returns the keys for the arguments of `invalidate`. Only moved arguments have several."""
        keys = self._moved.released(self._key, args, kwargs) if self._moved else []
        try:
            forms = [named := self._name_key_arguments(args, kwargs)]
            if self._moved:
                forms = [self._moved.fields(named, count) for count in self._moved.counts]
            keys += [self._key.native.format(fields)[0] for fields in forms]
        except TypeError:
            if not keys:
                raise
        return [check_key(key) for key in dict.fromkeys(keys)]

    def _name_key_arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        if self._key_function:
            return {"key": self._key_function(*args, **kwargs)}
        if len(args) > len(self._used):
            raise TypeError(
                f"the key of {self!r} uses only ({', '.join(self._used)}), but {len(args)} "
                "arguments were given"
            )
        named = dict(zip(self._used, args, strict=False))
        for name in kwargs:
            if name in named or name not in self._signature.names:
                raise TypeError(f"unexpected argument {name!r} for the key of {self!r}")
        return named | kwargs

    def _load(
        self,
        instance: object,
        args: tuple[Any, ...],
        kwargs: dict[str, Any] | None,
        key: str | None,
        owner: int,
    ) -> Any:
        """Called by the base class for a miss, a coroutine function or a key that it lacks."""
        args, kwargs = args if instance is None else (instance, *args), kwargs or {}
        if self._versions and had_other_texts(self._written, self._versions, args, kwargs):
            return self._call_uncached(args, kwargs, _moved_keys.TAKES_OWN)
        if self._supplied and self._supplied - {*self._signature.positional[: len(args)], *kwargs}:
            return self._call_uncached(args, kwargs, _moved_keys.SUPPLIES)
        if key is None:
            if not (identity := self._identify(args, kwargs, owner)):
                return self._call_uncached(args, kwargs, self._obstacle)
            key, owner = identity
            if not self._is_async:
                counts = self._producer.counts
                value = self._table.store.get(key, owner, MISSING, args, kwargs, counts)
                if value is not MISSING:
                    return value
        if self._is_async:
            return self._load_async(args, kwargs, key, owner)
        loader = functools.partial(self.__wrapped__, *args, **kwargs)
        return self._miss(args, kwargs, key, owner).load(loader)

    async def _load_async(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], key: str, owner: int
    ) -> Any:
        value = self._table.store.get(key, owner, MISSING, args, kwargs, self._producer.counts)
        if value is not MISSING:
            return value
        loader: Callable[[], Any] = functools.partial(self.__wrapped__, *args, **kwargs)
        return await self._miss(args, kwargs, key, owner).load_async(loader)

    def _identify(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], owner: int
    ) -> tuple[str, int] | None:
        """Returns the key and owner of a call, or None if they could be another call's."""
        needs_names = self._used or not self._key_function
        named = self._signature.bind(args, kwargs, self._used) if needs_names else {}
        if named is None or self._obstacle:
            return None
        doubtful = self._signature.doubtful(args, kwargs, self._used)
        if doubtful and not all(it.possible_tags([named]) for it in self._written):
            return None
        if self._key_function:
            named = {"key": self._key_function(*args, **kwargs)}
        elif not self._signature.knows_defaults:
            # The wrapper may give other values to a call that has the same key in another form.
            omitted = [name for name in self._used if name not in named]
            count = None if self._signature.knows_positions else len(args)
            owner ^= hash(f"{count} {omitted} {doubtful and self._key.describe(doubtful)}") % 2**64
        if self._moved:
            # A call with another number of arguments can have the same key.
            count = len(args) if len(args) in self._moved.counts else self._moved.counts[0]
            named, owner = self._moved.fields(named, count), owner ^ hash(f"moved {count}") % 2**64
        key, variant = self._key.native.format(named)
        return key, owner ^ variant

    def _call_uncached(self, args: tuple[Any, ...], kwargs: dict[str, Any], why: str | None) -> Any:
        self._producer.counts.add("bypasses", "arguments")
        _transactions.note_dependence()
        # Unless a wrapper accepts the arguments, this raises the function's own TypeError.
        result = self.__wrapped__(*args, **kwargs)
        warn_once(
            f"{self!r} is not cached: {why}"
            if why
            else f"some calls of {self!r} are not cached, because a decorator below `cached` may "
            "change their arguments; pass the function's own parameters by name, or give `cached` "
            "a key function"
        )
        return result

    def _miss(self, args: tuple[Any, ...], kwargs: dict[str, Any], key: str, owner: int) -> Miss:
        named = (self._signature.bind(args, kwargs, self._used) if self._tags else None) or {}
        spellings = [template.tags(named) for template in self._tags]
        tags = list(dict.fromkeys([it[0] for it in spellings] + [it[-1] for it in spellings]))
        if not self._signature.knows_positions:
            tags = list(dict.fromkeys(tags + self._shifted_tags(args, kwargs, key)))
        if len(tags) > TAGS_MAX:
            warn_once(
                f"{self!r} has too many tags to match those that an f-string spells differently; "
                f"use at most {TAGS_MAX // 2}"
            )
        # The library warns of a cache that invalidates tags, and has only values without any.
        tags = tags[:TAGS_MAX] or ([alias(key)] if self._table.has_aliases else [])
        call = Call(args, kwargs, None if self._key_function else self._is_in_key)
        return Miss(self._producer, key, owner, Tags(tags, is_named=bool(self._tags)), call)

    def _shifted_tags(self, args: tuple[Any, ...], kwargs: dict[str, Any], key: str) -> list[str]:
        """Returns the tags that invalidate a call, however a wrapper has moved its arguments."""
        shifts = list(self._signature.shifts(args, kwargs, self._used))
        aliases = []
        if not self._key_function and self._signature.doubtful(args, kwargs, self._used):
            aliases = [it for it in self._key.possible_tags(shifts) if it != alias(key)]
        if aliases:
            warn_once(
                f"a field in the key of {self!r} could be another argument; if a decorator below "
                "`cached` moves arguments, put it above, or else invalidations by key from "
                "programs that lack this function miss its entries"
            )
        return [tag for it in self._tags for tag in it.possible_tags(shifts)] + aliases

    def _is_in_key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
        """Returns whether a call passes only key values, none of which the template omits."""
        names = {*self._signature.positional[: len(args)], *kwargs}
        has_all = len(names) == len(args) + len(kwargs) and names <= self._key.whole_parameters
        return has_all and all(map(has_key_type, (*args, *kwargs.values())))

    def _method_attribute(self, instance: object, name: str) -> Any:
        """Called by the base class for an attribute of a bound method."""
        if name == "__wrapped__":
            return types.MethodType(self.__wrapped__, instance)
        attribute = getattr(self, name)
        if not (self._receiver and name in _KEY_METHODS):
            return attribute
        if _CLASSMETHOD_BINDS or not isinstance(instance, type):
            return functools.partial(attribute, instance)

        def with_class(*args: object, **kwargs: object) -> object:
            # Programs for these versions of Python may pass the class themselves.
            is_class = args and isinstance(args[0], type) and instance in args[0].__mro__
            is_given = self._receiver in kwargs or (is_class and not self._key_function)
            return attribute(*args, **kwargs) if is_given else attribute(instance, *args, **kwargs)

        return with_class

    def _join_class(self, name: str) -> None:
        """Prepares a function that is being decorated in the body of a class."""
        frame = sys._getframe().f_back
        while frame and frame.f_code.co_flags & inspect.CO_OPTIMIZED:
            frame = frame.f_back
        if frame and frame.f_locals.get("__qualname__") == name.rpartition(".")[0]:
            self._awaits_class = "pydantic" in sys.modules
            if self._receiver not in (None, "self") and not _CLASSMETHOD_BINDS:
                frame.f_locals[f"__weft_mesh_{id(self)}__"] = _ClassMethod(self)  # type: ignore[arg-type]


class _ClassMethod(classmethod):  # type: ignore[type-arg]
    """Replaces `classmethod` above a cached function, so that `invalidate` gets the class.

    It starts under a temporary name, because `classmethod` does not pass `__set_name__` on.
    """

    def __set_name__(self, owner: type, own_name: str) -> None:
        # A dataclass with slots is created twice.
        if own_name.startswith("__weft_mesh_"):
            delattr(owner, own_name)
        for name, value in list(vars(owner).items()):
            if type(value) is classmethod and value.__func__ is self.__func__:
                setattr(owner, name, self)

    def __get__(self, instance: object, owner: type | None = None, /) -> Any:
        return self.__func__.__get__(type(instance) if owner is None else owner, owner)


def _counts_of(table: Table, function: object, key: Template) -> Counts:
    """Returns a function's counters. One that is defined again continues its predecessor's."""
    named = getattr(function, "func", function)
    name = getattr(named, "__qualname__", type(named).__qualname__)
    # Only their keys distinguish lambdas, and the functions that one factory creates.
    name = f"{getattr(named, '__module__', '')}.{name}" + (f" {key.text}" if "<" in name else "")
    return table.functions.get(name) or table.functions.setdefault(name, Counts())


def _claim(table: Table, key: Template, name: str, function: Callable[..., object]) -> None:
    """Refuses a second function with the same keys. A module that is run again may redefine one."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    claim = (name, code.co_filename if code else "")
    if (other := table.claims.setdefault(key.shape, claim)) != claim:
        raise ValueError(
            f"{name} and {other[0]} have the same keys in one cache ({key.text!r}); give each a "
            f"prefix, as in key='{name.rpartition('.')[2]}:{key.text}'"
        )

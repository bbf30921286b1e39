"""The public `Cache` class, which validates its arguments and delegates to a table."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any, ParamSpec, TypeVar, overload
from uuid import UUID

from . import _native, _peer, _project, _settings
from ._cached import Cached
from ._loads import MISSING
from ._settings import Duration
from ._table import ANY_OWNER, TAGS_MAX, Invalidation, Options, Table, check_key, check_tag

P = ParamSpec("P")
R = TypeVar("R")
Key = str | int | UUID | date | None

_CAPACITY_MAX = 2**31
# Caches live as long as the process.
_tables: dict[str, Table] = {}


@dataclass(frozen=True)
class Stats:
    """The size and activity of a cache in this process, since it joined the mesh."""

    entries: int = 0
    hits: int = 0
    misses: int = 0
    #: Results of loads that were stored.
    fills: int = 0
    #: Results that were not, because an invalidation overtook their load.
    fills_refused: int = 0
    #: Entries that were removed by key.
    invalidated: int = 0
    evictions: int = 0
    #: Entries that expired, or were removed by tag or by `clear`.
    expired: int = 0


class Cache:
    """An in-process cache that shares its invalidations with those of the same name.

    Creating one starts no thread, so it is safe before a fork. A second one with the same name and
    settings has the same entries.

    Args:
        name: The namespace, of 1 to 64 ASCII characters without spaces.
        capacity: The maximum number of entries in each process.
        ttl: The seconds for which an entry is served, or None for no limit. It bounds the effect of
            a process that is killed between a write and its invalidation.
        max_staleness: Makes reads miss, unless the value is younger than this many seconds or the
            process has provably applied all older invalidations.
        copy: Whether each hit returns its own copy, through a pickle that stays in this process. By
            default, callers share one object and must not change it.
    """

    def __init__(
        self,
        name: str,
        *,
        capacity: int = 10_000,
        ttl: Duration | None = 300,
        max_staleness: Duration | None = None,
        copy: bool = False,
    ) -> None:
        options = options_of(capacity, ttl, max_staleness, copy)
        self._table = table_of(name, options, _project.of_caller())
        self.name = name

    @overload
    def cached(self, function: Callable[P, R], /) -> Cached[P, R]: ...
    @overload
    def cached(
        self, /, *, key: str | None = None, tags: Iterable[str] = ()
    ) -> Callable[[Callable[P, R]], Cached[P, R]]: ...
    def cached(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        key: str | None = None,
        tags: Iterable[str] = (),
    ) -> Any:
        """Caches the results of a function, method or coroutine function.

        `key` and `tags` are templates whose fields are parameters or their attributes, such as
        `"{self.tenant}:{id}"`. The default key joins all arguments with colons. Concurrent calls
        with one key share one execution. Exceptions are not cached.
        """
        if isinstance(function, str):
            raise TypeError(f"give the template by name: cached(key={function!r})")
        templates = _listed(tags)

        def decorate(function: Callable[P, R]) -> Cached[P, R]:
            return Cached(self._table, function, key, templates)

        return decorate if function is None else decorate(function)

    def get(self, key: Key, default: Any = None) -> Any:
        """Returns the cached value, or `default`."""
        value = self._table.store.get(text := _native.key_text("key", key), ANY_OWNER, MISSING)
        if value is MISSING:
            self._table.open(check_key(text))
            return default
        return value

    def get_or_load(self, key: Key, loader: Callable[[], R], *, tags: Iterable[Key] = ()) -> R:
        """Returns the cached value, or calls `loader` and caches its result.

        Concurrent calls share one load. A result that an invalidation has overtaken is returned,
        but not stored.
        """
        text = _native.key_text("key", key)
        value: R = self._table.store.get(text, ANY_OWNER, MISSING)
        if value is MISSING:
            value = self._table.load(text, ANY_OWNER, _tag_texts(tags), loader)
        return value

    async def get_or_load_async(
        self, key: Key, loader: Callable[[], Awaitable[R]], *, tags: Iterable[Key] = ()
    ) -> R:
        """Like `get_or_load`. Cancelling one caller does not affect the others."""
        value: R = await self._table.get_or_load_async(
            _native.key_text("key", key), ANY_OWNER, lambda: _tag_texts(tags), loader
        )
        return value

    def invalidate(self, key: Key, /, *more: Key) -> None:
        """Removes one or more keys in every process. Call it after the change has been committed.

        It returns once this process has removed them and another has the invalidation, so an exit
        cannot lose it. `weft_mesh.flush` waits for all processes. If none responds for a second, it
        logs a warning and returns, and delivery continues in the background.

        Raises MeshError if this process cannot start its peer.
        """
        self._table.invalidate(_of_keys(key, *more))

    async def invalidate_async(self, key: Key, /, *more: Key) -> None:
        """Like `invalidate`, without blocking the event loop."""
        await self._table.invalidate_async(_of_keys(key, *more))

    def invalidate_tag(self, tag: Key) -> None:
        """Removes the entries that have a tag, in every process. See `invalidate`."""
        self._table.invalidate(_of_tag(tag))

    async def invalidate_tag_async(self, tag: Key) -> None:
        """Like `invalidate_tag`, without blocking the event loop."""
        await self._table.invalidate_async(_of_tag(tag))

    def clear(self) -> None:
        """Removes all entries, in every process. See `invalidate`."""
        self._table.invalidate(_native.Store.invalidate_all)

    async def clear_async(self) -> None:
        """Like `clear`, without blocking the event loop."""
        await self._table.invalidate_async(_native.Store.invalidate_all)

    def stats(self) -> Stats:
        """Returns this process's statistics."""
        return Stats(**self._table.stats())

    def __repr__(self) -> str:
        return f"<weft_mesh.Cache {self.name!r}>"


def options_of(
    capacity: int, ttl: Duration | None, max_staleness: Duration | None, copy: bool
) -> Options:
    """Validates the settings of a cache."""
    if isinstance(capacity, bool) or not isinstance(capacity, int):
        raise TypeError(f"capacity must be an int, not {capacity!r}")
    if not 1 <= capacity <= _CAPACITY_MAX:
        raise ValueError(f"capacity must be from 1 to {_CAPACITY_MAX}, not {capacity}")
    if not isinstance(copy, bool):
        raise TypeError(f"copy must be True or False, not {copy!r}")
    return Options(
        capacity,
        None if ttl is None else _settings.duration("ttl", ttl),
        None if max_staleness is None else _settings.duration("max_staleness", max_staleness),
        copy,
    )


def table_of(name: str, options: Options, project: Path) -> Table:
    """Returns this process's table of that name, and creates it if necessary."""
    try:
        _settings.name(name)
    except (TypeError, ValueError) as error:
        raise type(error)(f"invalid cache name: {error}") from None
    _peer.add_project(project)
    table = _tables.setdefault(name, Table(name, options))
    for setting, value in vars(options).items():
        if (current := getattr(table.options, setting)) != value:
            raise ValueError(
                f"the cache {name!r} already exists with {setting}={current}, not {value}; use the "
                "same settings or another name"
            )
    return table


def _listed(tags: Iterable[R]) -> list[R]:
    if isinstance(tags, str | bytes) or not isinstance(tags, Iterable):
        raise TypeError(f"tags must be a list, as in tags=[{tags!r}]")
    if len(listed := list(tags)) > TAGS_MAX:
        raise ValueError(f"an entry can have {TAGS_MAX} tags, not {len(listed)}")
    return listed


def _tag_texts(tags: Iterable[Key]) -> list[str]:
    return [_native.key_text("tags", tag) for tag in _listed(tags)]


def _of_keys(*keys: Key) -> Invalidation:
    texts = [check_key(_native.key_text("key", key)) for key in keys]
    return lambda store: store.invalidate_keys(texts)


def _of_tag(tag: Key) -> Invalidation:
    text = check_tag(_native.key_text("tag", tag))
    return lambda store: store.invalidate_tag(text)

"""The public `Cache` class, which validates its arguments and delegates to a table."""

from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any, ParamSpec, TypeVar, overload

from . import _orm, _peer, _project, _settings, _transactions
from ._blocks import Changing
from ._cached import Cached, KeyFunction
from ._counts import Stats
from ._keys import TAGS_MAX, Key, check_key, describe, key_text, tag_text
from ._loads import Miss, Producer, Tags
from ._native import names_tags, simple_text
from ._settings import Duration
from ._table import ANY_OWNER, Change, Options, Table, tables
from ._values import MISSING

P = ParamSpec("P")
R = TypeVar("R")

_CAPACITY_MAX = 2**31
# The library's range.
_REPEAT_AFTER_MIN_S = 0.1
_REPEAT_AFTER_MAX_S = 60


class Cache:
    """An in-process cache that shares its invalidations with those of the same name.

    Creating one starts no thread, so it is safe before a fork. A second one with the same name and
    settings has the same entries. The memory of removed values is freed during later calls, so an
    idle process keeps it.

    Args:
        name: The namespace, of 1 to 64 ASCII characters without spaces.
        capacity: The maximum number of entries in each process.
        ttl: The seconds for which an entry is served, or None for no limit. It bounds the effect of
            a write that invalidates nothing.
        max_staleness: Makes reads miss, unless the value is younger than this many seconds or the
            process has provably applied all older invalidations.
        copy: Whether each hit returns its own copy. By default, only HTTP responses and the objects
            of Django and SQLAlchemy are copied, also inside lists, tuples, sets, dictionaries and a
            paginator's page. Callers share other values, which gives the fastest hits, and must not
            change them.
        repeat_after: The seconds, from 0.1 to 60, after which this process applies each
            invalidation again, or 0 for never. That removes old values from a lagging replica.
            None means 5 s, and drops the repeats beyond about 400,000 keys in that time. A given
            delay empties the cache instead, and also once after the process has joined.
        grace: The seconds after its expiry for which an entry is returned if its load raises an
            exception, with a logged warning. An invalidated entry never is. It cannot be combined
            with `max_staleness`.
    """

    def __init__(
        self,
        name: str,
        *,
        capacity: int = 10_000,
        ttl: Duration | None = 300,
        max_staleness: Duration | None = None,
        copy: bool | None = None,
        repeat_after: Duration | None = None,
        grace: Duration | None = None,
    ) -> None:
        options = options_of(capacity, ttl, max_staleness, copy, repeat_after, grace)
        self._table = table_of(name, options, _project.of_caller(), _project.caller_module())
        self._producer, self.name = Producer(self._table, self._table.counts, copy), name

    @overload
    def cached(self, function: Callable[P, R], /) -> Cached[P, R]: ...
    @overload
    def cached(
        self,
        /,
        *,
        key: str | KeyFunction | None = None,
        tags: Iterable[str] = (),
        ttl: Duration | None = None,
    ) -> Callable[[Callable[P, R]], Cached[P, R]]: ...
    def cached(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        key: str | KeyFunction | None = None,
        tags: Iterable[str] = (),
        ttl: Duration | None = None,
    ) -> Any:
        """Caches the results of a function, method or coroutine function.

        `key` and `tags` are templates whose fields are parameters or their attributes, such as
        `"{self.tenant}:{id}"`. The default key joins all arguments with colons. `key` can also be
        a function that takes each call's arguments and returns its key. `ttl` replaces the cache's.
        `Cached.key` lists the types and limits of keys and tags.

        Concurrent calls with one key share one execution. If its caller is cancelled, the newest
        waiting caller starts again. After 30 s, or twice the duration of the cache's slowest
        successful call if that is longer, a waiting caller starts a second execution. A cache does
        that once in 20 s, until one of them succeeds.

        Exceptions are not cached. Neither are iterators, unless `copy=True` can copy them: a
        generator, `map`, `filter` or `zip` raises TypeError, and other iterators, cursors and files
        are returned with a warning. Callers do share an `itertools.count`, a `cycle` or a named
        temporary file, also with a warning.

        If another decorator is below this one, templates name the parameters that callers pass,
        and no key includes a value that the decorator supplies. If the result depends on that
        value, put the decorator above. Its wrapper then hides methods such as `invalidate`.

        Weft recognises a wrapper below that calls `function(session, *args, **kwargs)`. Give such
        a function a template, because its default key can have extra fields and slower hits. Only
        a key function can use a wrapper's own keyword arguments, or any own argument of an
        unrecognised wrapper.
        """
        if isinstance(function, str):
            raise TypeError(f"give the template by name: cached(key={function!r})")
        templates, lifetime = _listed(tags), _optional_duration("ttl", ttl)

        def decorate(function: Callable[P, R]) -> Cached[P, R]:
            return Cached(self._producer._replace(ttl=lifetime), function, key, templates)

        return decorate if function is None else decorate(function)

    def get(self, key: Key, default: Any = None) -> Any:
        """Returns the cached value, or `default`."""
        # Most keys need no call of Python code.
        text = simple_text(key) or describe("key", key)[0]
        value = self._table.store.get(text, ANY_OWNER, MISSING)
        if value is MISSING:
            if _transactions.has_written() and _transactions.settle_own():
                return self.get(key, default)
            check_key(text)
            is_bypassed = self._table.open() is None or _transactions.has_written()
            self._table.counts.add("bypasses" if is_bypassed else "misses")
            return default
        return value

    def get_or_load(self, key: Key, loader: Callable[[], R], *, tags: Iterable[Key] = ()) -> R:
        """Returns the cached value, or calls `loader` and caches its result.

        Concurrent calls share one load. A result that an invalidation has overtaken is returned,
        but not stored. A call with tags never gets a value that was loaded without any, so it
        loads that key again.
        """
        text, variant = simple_text(key), 0
        if not text:
            text, variant = describe("key", key)
        value: R = self._table.store.get_with_tags(text, variant, MISSING, (loader,), tags)
        if value is MISSING:
            value = Miss(self._producer, text, variant, _tags_of(tags)).load(loader)
        return value

    async def get_or_load_async(
        self, key: Key, loader: Callable[[], Awaitable[R]], *, tags: Iterable[Key] = ()
    ) -> R:
        """Like `get_or_load`. Cancelling one caller does not affect the others."""
        text, variant = simple_text(key), 0
        if not text:
            text, variant = describe("key", key)
        value: R = self._table.store.get_with_tags(text, variant, MISSING, (loader,), tags)
        if value is MISSING:
            value = await Miss(self._producer, text, variant, _tags_of(tags)).load_async(loader)
        return value

    def invalidate(self, key: Key, /, *more: Key) -> None:
        """Removes one or more keys in every process. Call it after the change has been committed.

        It returns once this process has removed them and another has the invalidation, so an exit
        cannot lose it. `weft_mesh.flush` waits for all processes. If none responds for a second, it
        logs a warning and returns, and delivery continues in the background. Later calls skip that
        wait until a process responds.

        It also waits up to 100 ms for all workers on this host, and skips one that has missed that
        wait until it catches up. A new process first waits up to three seconds to join. Under
        gevent, these waits let other greenlets run.

        In a transaction, the invalidation is repeated after the commit.
        Beyond 10,000 invalidations, the transaction empties their caches instead.

        Raises MeshError if this process cannot start its peer.
        """
        _transactions.invalidate(self._of_keys((key, *more)))

    async def invalidate_async(self, key: Key, /, *more: Key) -> None:
        """Like `invalidate`, without blocking the event loop."""
        await _transactions.invalidate_async(self._of_keys((key, *more)))

    def invalidate_tag(self, tag: Key) -> None:
        """Removes the entries that have a tag, in every process. See `invalidate`."""
        _transactions.invalidate(Change(self._table, tag=tag_text(tag)))

    async def invalidate_tag_async(self, tag: Key) -> None:
        """Like `invalidate_tag`, without blocking the event loop."""
        await _transactions.invalidate_async(Change(self._table, tag=tag_text(tag)))

    def clear(self) -> None:
        """Removes all entries, in every process. See `invalidate`."""
        _transactions.invalidate(Change(self._table))

    async def clear_async(self) -> None:
        """Like `clear`, without blocking the event loop."""
        await _transactions.invalidate_async(Change(self._table))

    def changing(self, /, *keys: Key, tag: Key = MISSING) -> Changing:
        """Invalidates keys or a tag after a block that writes and commits.

            with users.changing(42):   # or `async with`
                db.execute("UPDATE ...")
                db.commit()

        Calls inside the block bypass every cache, and other callers keep their hits. Before it
        begins, the block waits up to a second until another process has its intent, so no old value
        remains even if this one is killed.

        After an exception, the commit may still happen, so the invalidation is repeated for 36
        seconds. If nothing has changed, `Write.cancel` avoids any invalidation.
        """
        return Changing(change_of(self, keys, {} if tag is MISSING else {"tag": tag}))

    def stats(self) -> Stats:
        """Returns this process's statistics, which include the calls of the cache's functions."""
        return self._table.stats()

    def __repr__(self) -> str:
        return f"<weft_mesh.Cache {self.name!r}>"

    def _of_keys(self, keys: tuple[Key, ...]) -> Change:
        return Change(self._table, [key_text(key) for key in keys])


def change_of(
    target: Cached[..., Any] | Cache, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Change:
    """Returns the invalidation of a function's arguments, or of a cache's keys or `tag`."""
    if isinstance(target, Cache):
        if args and not kwargs:
            return target._of_keys(args)
        if not args and kwargs.keys() == {"tag"}:
            return Change(target._table, tag=tag_text(kwargs["tag"]))
        raise TypeError(f"give either keys or tag=... to invalidate in {target!r}")
    if isinstance(getattr(target, "__func__", target), Cached):
        return target._change(*args, **kwargs)
    raise TypeError(f"expected a cached function or a Cache, not {target!r}")


def options_of(
    capacity: int,
    ttl: Duration | None,
    max_staleness: Duration | None,
    copy: bool | None,
    repeat_after: Duration | None,
    grace: Duration | None,
) -> Options:
    """Validates the settings of a cache."""
    if isinstance(capacity, bool) or not isinstance(capacity, int):
        raise TypeError(f"capacity must be an int, not {capacity!r}")
    if not 1 <= capacity <= _CAPACITY_MAX:
        raise ValueError(f"capacity must be from 1 to {_CAPACITY_MAX}, not {capacity}")
    if not isinstance(copy, bool | None):
        raise TypeError(f"copy must be True or False, not {copy!r}")
    delay = _delay_of(repeat_after)
    if grace is not None and max_staleness is not None:
        raise ValueError("grace would serve values beyond max_staleness; remove one of them")
    return Options(
        capacity,
        _optional_duration("ttl", ttl),
        _optional_duration("max_staleness", max_staleness),
        bool(copy),
        delay,
        _optional_duration("grace", grace),
    )


def table_of(
    name: str, options: Options, project: Path, module: str, *, has_default_repeat: bool = True
) -> Table:
    """Returns this process's table of that name, and creates it for `module` if necessary."""
    try:
        _settings.name(name)
    except (TypeError, ValueError) as error:
        raise type(error)(f"invalid cache name: {error}") from None
    _peer.add_project(project, f"{module} {name}")
    table = tables.get(name) or tables.setdefault(
        name, Table(name, options, _transactions.has_written, has_default_repeat=has_default_repeat)
    )
    _orm.install()
    for setting, value in options._asdict().items():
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


def _tags_of(tags: Iterable[Key]) -> Tags:
    return Tags([tag_text(tag) for tag in _listed(tags)], is_named=names_tags(tags))


def _delay_of(repeat_after: Duration | None) -> float | None:
    if repeat_after is None:
        return None
    delay = _settings.duration("repeat_after", repeat_after, allows_zero=True)
    if delay and not _REPEAT_AFTER_MIN_S <= delay <= _REPEAT_AFTER_MAX_S:
        raise ValueError(f"repeat_after must be from 0.1 to 60 seconds, or 0, not {repeat_after!r}")
    return delay


def _optional_duration(label: str, value: Duration | None) -> float | None:
    return None if value is None else _settings.duration(label, value)

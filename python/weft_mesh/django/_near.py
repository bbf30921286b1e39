"""The cache backend: local copies of a shared store's values, and their invalidation.

A caller's *key* becomes a *name* through this alias's `KEY_PREFIX` and `KEY_FUNCTION`, if it has
any. The store turns the name into its final key, the *slot*, which also identifies the local copy.
Two calls thus share a copy exactly if they share an entry in the store.
"""

import contextlib
import functools
import pickle
from collections.abc import Callable, Iterable, Iterator, Set
from inspect import ismethod
from typing import Any, TypeVar, cast

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, MEMCACHE_MAX_KEY_LENGTH, BaseCache
from django.core.cache.backends.db import BaseDatabaseCache
from django.db import connections, router
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import _peer
from .._counts import Reason, Stats
from .._keys import KEY_BYTES_MAX
from .._native import Reservation
from .._orm.django import transaction_of
from .._table import ANY_OWNER, Change, Table, warn_once
from .._transactions import has_written, settle_own
from .._values import MISSING
from . import _config
from ._commit import defer
from ._redis import Commands
from ._shared import Shared, seconds_until

_Method = TypeVar("_Method", bound=Callable[..., Any])

# These are stored as they are. Any other value is stored as its pickle, which is the only `bytes`.
_IMMUTABLE = frozenset({type(None), bool, int, float, str})
# To the table, a copy is not a `Copies`, not independent of transactions, not scoped to one, and
# has no tags.
_PLAIN = (False, False, False, True)
# Keeps the lifetime of a copy without a deadline or TTL within the range of the clock.
_LIFETIME_MAX_S = 365 * 86_400
# Deleted to learn whether a store takes writes. It never has a value.
_PROBE_KEY = "weft-probe"
# The default of a read after which an absent key is added. Only the read after that is counted.
_ADDS = object()
# After each of this many fills, ten invalidated copies for each hit cause a warning.
_REVIEW_FILLS = 200

# The tables whose store has failed a write of this process, and has not passed a probe since.
_suspects: set[Table] = set()


def _extensible(method: _Method) -> _Method:
    """Forwards a call that has more arguments than Django's API, if django-redis is the store."""
    names = method.__code__.co_varnames[1 : method.__code__.co_argcount]

    @functools.wraps(method)
    def call(self: "NearCache", /, *args: Any, **kwargs: Any) -> Any:
        if self._shared.is_django_redis and (len(args) > len(names) or kwargs.keys() - names):
            return self._commands.call(method.__name__, *args, **kwargs)
        return method(self, *args, **kwargs)

    return cast(_Method, call)


class NearCache(BaseCache):
    """A cache backend that serves repeated reads of a shared store from process memory.

    `LOCATION` is the store's alias in `CACHES`. Writes go to the store, and then invalidate the
    copies in every process, even if the writer is killed in between. `TIMEOUT` and `VERSION`
    default to the store's. The `OPTIONS` are:

    - `CAPACITY`: the maximum number of copies in each process. 10,000 by default.
    - `TTL`: the seconds for which a copy is served at most, or None. 60 by default. It bounds the
      effect of changes that publish no invalidation, such as direct writes to the store.
    - `MAX_STALENESS` and `REPEAT_AFTER`: see `Cache`. Both are off by default.
    - `NAMESPACE`: the name in the mesh. `django.<LOCATION>` by default.

    `add` and `incr` are as atomic as the store's. A write also invalidates the other near caches in
    `CACHES` whose store may be the same. Over `DatabaseCache`, reads follow the rules for cached
    functions in transactions.

    A second key in the store holds each value's deadline. Copies expire three seconds before it,
    which tolerates one second of clock skew. Values with a shorter timeout, or without that key,
    are not copied.

    If the store reads from replicas and `REPEAT_AFTER` is not set, Django's `RedisCache` with
    several servers causes ImproperlyConfigured. For django-redis or a routed `DatabaseCache`, a
    warning is logged and nothing is copied.

    Over django-redis, it also has that backend's further methods, and their arguments for writes.
    Those that write invalidate, and `delete_pattern` drops all copies. Writes through
    `get_redis_connection` are direct writes to the store.
    """

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        self._store = store = _config.store_of(location, NearCache)
        self._table = _config.table_of(location, params.get("OPTIONS", {}))
        super().__init__({"TIMEOUT": store.default_timeout, "VERSION": store.version} | params)
        self._location, self._shared = location, Shared(store)
        if self._shared.is_django_redis:
            _forward_attributes(cast(type, type(store)))
        self._has_replicas = _config.has_replicas(location, store, self._table)
        # Only a table takes part in the caller's transaction.
        copies, self._is_table = self._table.store, isinstance(store, BaseDatabaseCache)
        self._lookup = copies.get if self._is_table else copies.get_committed
        self._renames = bool(
            self.key_prefix
            or params.get("KEY_FUNCTION")
            or type(self).make_key is not BaseCache.make_key
        )

    def validate_key(self, key: str) -> None:
        # The store's check would be most of the cost of a hit. It also runs in every miss.
        if len(key) > MEMCACHE_MAX_KEY_LENGTH or " " in key or not key.isprintable():
            self._store.validate_key(key)

    def stats(self) -> Stats:
        """Returns this process's statistics. Each key that is read is a hit, a miss or a bypass."""
        return self._table.stats()

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        if (value := self._copy(key, version)) is not MISSING:
            return value
        return self._fetch([key], version, adds=default is _ADDS).get(key, default)

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        if (value := self._copy(key, version)) is not MISSING:
            return value
        found = await sync_to_async(self._fetch)([key], version, adds=default is _ADDS)
        return found.get(key, default)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        values = {key: self._copy(key, version) for key in dict.fromkeys(keys)}
        if missed := [key for key, value in values.items() if value is MISSING]:
            values |= self._fetch(missed, version)
        return {key: value for key, value in values.items() if value is not MISSING}

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        values = {key: self._copy(key, version) for key in dict.fromkeys(keys)}
        if missed := [key for key, value in values.items() if value is MISSING]:
            values |= await sync_to_async(self._fetch)(missed, version)
        return {key: value for key, value in values.items() if value is not MISSING}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        name, version, slot = self._locate(key, version)
        is_copied = self._lookup(slot, ANY_OWNER, MISSING) is not MISSING
        return is_copied or self._is_stored(name, version)

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        name, version, slot = self._locate(key, version)
        is_copied = self._lookup(slot, ANY_OWNER, MISSING) is not MISSING
        return is_copied or await sync_to_async(self._is_stored)(name, version)

    def get_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        if (value := self.get(key, _ADDS, version=version)) is not _ADDS:
            return value
        with self._counting_errors(1):
            value = default() if callable(default) else default
            self.add(key, value, timeout=timeout, version=version)
        return self.get(key, value, version=version)

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        if (value := await self.aget(key, _ADDS, version=version)) is not _ADDS:
            return value
        with self._counting_errors(1):
            value = default() if callable(default) else default
            await self.aadd(key, value, timeout=timeout, version=version)
        return await self.aget(key, value, version=version)

    @_extensible
    def set(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        name, version, slot = self._locate(key, version)
        with self._changing([slot]):
            return self._shared.set(name, value, self._timeout(timeout), version)

    @_extensible
    def add(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        name, version, slot = self._locate(key, version)
        with self._changing([slot]) as changes:
            if not (is_added := self._shared.add(name, value, self._timeout(timeout), version)):
                changes.clear()
        return is_added

    @_extensible
    def touch(
        self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        name, version, slot = self._locate(key, version)
        with self._changing([slot]):
            return self._shared.touch(name, self._timeout(timeout), version)

    @_extensible
    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        name, version, slot = self._locate(key, version)
        with self._changing([slot]):
            if type(self._store).incr is not BaseCache.incr:
                return self._store.incr(name, delta, version=version)
            # The generic `incr` is a read and a write, and the write replaces the deadline.
            value: int = self._read_existing(key, version) + delta
            self._shared.set(name, value, self.default_timeout, version)
            return value

    decr = _extensible(BaseCache.decr)

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        version = self.version if version is None else version
        # Unlike Django's backends, django-redis keeps the timeout.
        keeps = self._shared.is_django_redis
        timeout = self._commands.call("ttl", key, version) if keeps else DEFAULT_TIMEOUT
        self.set(key, self._read_existing(key, version), timeout, version + delta)
        self.delete(key, version)
        return version + delta

    async def aincr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr_version)(key, delta, version)

    @_extensible
    def delete(self, key: Any, version: int | None = None) -> bool:
        name, version, slot = self._locate(key, version)
        with self._changing([slot]):
            return self._shared.delete(name, version)

    @_extensible
    def set_many(
        self,
        data: dict[Any, Any],
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> list[Any]:
        if not data:
            return []
        names, version, slots = self._locate_many(data, version)
        values = {name: data[key] for key, name in names.items()}
        with self._changing(slots.values()):
            failed = self._shared.set_many(values, self._timeout(timeout), version)
        return [key for key, name in names.items() if name in failed]

    async def aset_many(
        self,
        data: dict[Any, Any],
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    @_extensible
    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> Any:
        names, version, slots = self._locate_many(keys, version)
        if not names:
            return 0 if self._shared.is_django_redis else None
        with self._changing(slots.values()):
            return self._shared.delete_many(names.values(), version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    def clear(self) -> None:
        with self._changing(None):
            return self._store.clear()

    def close(self, **kwargs: Any) -> None:
        self._store.close(**kwargs)

    async def aclose(self, **kwargs: Any) -> None:
        await sync_to_async(self.close)(**kwargs)

    @property
    def _commands(self) -> Commands:
        return Commands(self, self._store, self._renames, self._has_replicas, self._changing)

    def _locate(self, key: Any, version: int | None) -> tuple[Any, int, str]:
        """Returns the name, the version and the slot of a key."""
        if version is None:
            version = self.version
        name = self.make_key(key, version) if self._renames else key
        slot = self._store.make_key(name, version)
        self.validate_key(slot)
        return name, version, slot

    def _locate_many(
        self, keys: Iterable[Any], version: int | None
    ) -> tuple[dict[Any, Any], int, dict[Any, str]]:
        version = self.version if version is None else version
        names, slots = {}, {}
        for key in keys:
            names[key], _, slots[key] = self._locate(key, version)
        return names, version, slots

    def _timeout(self, timeout: float | None) -> float | None:
        return self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout

    def _copy(self, key: Any, version: int | None) -> Any:
        """Returns the value of the local copy, or MISSING."""
        stored = self._lookup(slot := self._locate(key, version)[2], ANY_OWNER, MISSING)
        if stored is MISSING and self._is_table and has_written() and settle_own():
            stored = self._lookup(slot, ANY_OWNER, MISSING)
        return pickle.loads(stored) if type(stored) is bytes else stored

    def _read_existing(self, key: Any, version: int) -> Any:
        """Reads for a write, which must not be based on a copy whose invalidation is in flight."""
        value = self._store.get(self._locate(key, version)[0], MISSING, version=version)
        if value is MISSING:
            raise ValueError(f"Key '{key}' not found")
        return value

    def _is_stored(self, name: Any, version: int) -> bool:
        (reserve, reason), add = self._reserver(), self._table.counts.add
        add("misses" if reserve else "bypasses", "has_key" if reserve else reason)
        return self._store.has_key(name, version=version)

    def _fetch(self, keys: list[Any], version: int | None, *, adds: bool = False) -> dict[Any, Any]:
        """Reads from the store, and keeps the copies that no invalidation has overtaken."""
        names, version, slots = self._locate_many(keys, version)
        (reserve, reason), counts = self._reserver(), self._table.counts
        reservations = {key: reserve(it) for key, it in slots.items() if reserve and _fits(it)}
        with self._counting_errors(len(names)):
            found = self._shared.get_many(names.values(), version)
        for key, name in names.items() if found or not adds else ():
            if key not in reservations:
                counts.add("bypasses", "arguments" if reserve else reason)
            elif name not in found:
                counts.add("misses", "absent")
            else:
                counts.add("misses", self._fill(reservations[key], *found[name], reason))
        return {key: found[name][0] for key, name in names.items() if name in found}

    def _reserver(self) -> tuple[Callable[[str], Reservation | None] | None, Reason]:
        """Returns the source of reservations, or None for a bypass, and the reason of a refusal."""
        table, connection = self._table, self._connection(for_write=False)
        if table.open() is None:
            return None, "joining" if _peer.may_cache() else "off"
        may_lag = self._has_replicas or connection is not self._connection(for_write=True)
        if may_lag and not table.options.repeat_after:
            warn_once(
                f"NearCache keeps no copies of {self._location!r}, which reads from replicas; set "
                "REPEAT_AFTER above their lag in its OPTIONS, or read from the primary"
            )
            return None, "replica"
        transaction = transaction_of(connection) if connection else None
        if transaction and transaction.snapshot:
            reserve = functools.partial(transaction.snapshot.reserve, table)
            return (
                (None, "transaction") if transaction.may_have_written() else (reserve, "snapshot")
            )
        return table.store.reserve, "invalidated"

    def _fill(
        self, reservation: Reservation | None, value: Any, deadline: float, refusal: Reason
    ) -> Reason | None:
        """Makes a copy, or returns why it cannot."""
        if seconds_until(deadline) <= 0:
            return "deadline"
        try:
            stored = value if type(value) in _IMMUTABLE else pickle.dumps(value, protocol=-1)
        except (pickle.PicklingError, AttributeError, TypeError):
            # The store's serializer may support values that pickle does not.
            return "value"
        table = self._table
        # Read again, because pickling a large value takes time.
        if (seconds := min(seconds_until(deadline), table.options.ttl or _LIFETIME_MAX_S)) <= 0:
            return "deadline"
        if not (reservation and reservation.fill(stored, ANY_OWNER, [], seconds, _PLAIN)):
            return refusal
        table.counts.add("fills")
        is_due = table.counts.outcomes["fills"] % _REVIEW_FILLS == 0
        if is_due and (stats := table.stats()).invalidated > _REVIEW_FILLS / 2 + 10 * stats.hits:
            warn_once(
                "most copies of a NearCache are invalidated before they are read, as its `stats()` "
                f"show; give code that writes back what it reads the alias {self._location!r}"
            )
        return None

    @contextlib.contextmanager
    def _counting_errors(self, keys: int) -> Iterator[None]:
        try:
            yield
        except BaseException:
            for _ in range(keys):
                self._table.counts.add("misses", "error")
            raise

    def _connection(self, *, for_write: bool) -> BaseDatabaseWrapper | None:
        """Returns the store's connection, if the store is a table."""
        if not isinstance(self._store, BaseDatabaseCache):
            return None
        route = router.db_for_write if for_write else router.db_for_read
        return connections[route(self._store.cache_model_class)]

    @contextlib.contextmanager
    def _changing(self, slots: Iterable[str] | None) -> Iterator[list[Change]]:
        """Invalidates the slots, or all, after a write. Even one that raises may take effect.

        A block that is known to have changed nothing can empty the yielded list.
        """
        if self._table in _suspects:
            # If this raises, the write was never sent, so the copies outlast an outage.
            self._store.delete_many([_PROBE_KEY])
            _suspects.discard(self._table)
        keys = None if slots is None else list(filter(_fits, slots))
        changes = [Change(table, keys) for table in self._affected_tables] if keys != [] else []
        connection = self._connection(for_write=True)
        # In a transaction, the commit publishes the changes.
        own = [change for change in changes if not (connection and defer(connection, change))]
        _hold(changes, waits=bool(own))
        is_in_doubt = False
        try:
            yield changes
        except BaseException as error:
            # After a timeout, the store may still apply the write. These errors are refusals.
            if is_in_doubt := not isinstance(error, TypeError | ValueError):
                _suspects.add(self._table)
            raise
        finally:
            peers = [change.publish(is_in_doubt=is_in_doubt) for change in own if changes]
            for change in own:
                change.release()
            if peers:
                _peer.hand_over(peers[-1])

    @functools.cached_property
    def _affected_tables(self) -> Set[Table]:
        return {self._table, *_config.tables_over(self._location, NearCache)}


class _Forwarded:
    """An attribute that only django-redis has. A `__getattr__` would slow every hit by a sixth."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, near: NearCache | None, owner: type) -> Any:
        if near is None or not near._shared.is_django_redis:
            raise AttributeError(f"{owner.__name__!r} object has no attribute {self._name!r}")
        found = getattr(near._store, self._name)
        return functools.partial(near._commands.call, self._name) if ismethod(found) else found


@functools.cache
def _forward_attributes(backend: type) -> None:
    for name in set(dir(backend)).difference(dir(NearCache)):
        if not name.startswith("_"):
            setattr(NearCache, name, _Forwarded(name))


def _hold(changes: list[Change], *, waits: bool) -> None:
    """Opens the intents, and waits for their delivery in case this process dies after its write."""
    try:
        guards = [change.hold() for change in changes]
        if waits:
            _peer.hand_over(guards[-1].peer, guards[-1])
    except BaseException:
        for change in changes:
            change.release()
        raise


def _fits(slot: str) -> bool:
    """Returns whether an invalidation can name the slot. Other values are never copied."""
    return len(slot.encode()) <= KEY_BYTES_MAX

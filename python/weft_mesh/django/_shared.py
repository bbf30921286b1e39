"""The shared store, with a record of when each value expires.

Django's cache API cannot report an expiry time, so each value has a companion key that holds its
deadline. A value without a companion is never copied.

The two keys are not always written atomically, so concurrent writers could pair one's value with
another's later deadline. Each writer therefore writes the companion, then the value, and then reads
the companion back and revokes it if it is too late. A companion that is written after this check
belongs to a writer whose value is still to come. Copies that are made between these steps are
removed by the invalidation that follows them.
"""

import contextlib
import hashlib
import re
import sys
from collections.abc import Callable, Collection, Iterator
from time import time
from typing import Any

from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.redis import RedisCache

# Stores round expiry times down to whole seconds.
_ROUNDING_S = 1
# Writers whose deadlines are this close keep each other's, so that a stampede does not revoke them.
_CONCURRENCY_S = 1
# The tolerated difference between the wall clocks of two hosts.
_CLOCK_SKEW_S = 1
_MARGIN_S = _ROUNDING_S + _CONCURRENCY_S + _CLOCK_SKEW_S
# Deadlines are finite, so that any serializer can write them.
_NEVER = 1e15
_REVOKED = 0.0
# Leaves room for the digest and the store's prefix within Memcached's limit of 250.
_STEM_LENGTH_MAX = 100
_UNPORTABLE = re.compile(r"[^!-~]")
COMPANION_SUFFIX = re.compile(":weft-deadline:[0-9a-f]{24}")


class Shared:
    """Reads and writes that keep the companions up to date. Timeouts and versions are explicit."""

    def __init__(self, store: BaseCache) -> None:
        self._store = store
        # Its `set_many` is a transaction, which needs no check.
        self._is_redis = isinstance(store, RedisCache)
        module = sys.modules.get("django_redis.cache")
        self.is_django_redis = module is not None and isinstance(store, module.RedisCache)

    def get_many(self, keys: Collection[Any], version: int) -> dict[Any, tuple[Any, float]]:
        """Returns each value that exists, with the deadline for its copies."""
        companions = {key: companion_of(key) for key in keys}
        found = self._store.get_many([*companions.values(), *keys], version=version)
        return {
            key: (found[key], _parse(found.get(companions[key]))) for key in keys if key in found
        }

    def set(self, key: Any, value: Any, timeout: float | None, version: int) -> Any:
        if self._is_redis:
            self.set_many({key: value}, timeout, version)
            return None
        with self._expiring([key], timeout, version):
            return self._store.set(key, value, timeout, version=version)

    def set_many(self, data: dict[Any, Any], timeout: float | None, version: int) -> list[Any]:
        if self._is_redis:
            companions = dict.fromkeys(map(companion_of, data), _deadline(timeout))
            return self._store.set_many(companions | data, timeout, version=version)
        with self._expiring(data, timeout, version):
            failed = self._store.set_many(data, timeout, version=version) or []
        self._forget(failed, version)
        return failed

    def add(self, key: Any, value: Any, timeout: float | None, version: int) -> bool:
        """Writes the value first, so that a refusal leaves the existing companion alone."""
        deadline, companion = _deadline(timeout), companion_of(key)
        if not (is_added := self._store.add(key, value, timeout, version=version)):
            return is_added
        # A companion that outlived its value would keep the next `add` from writing its own.
        if timeout is not None and timeout > _MARGIN_S:
            timeout -= _MARGIN_S
        if not self._store.add(companion, deadline, timeout, version=version):
            self._check([companion], deadline, timeout, version)
        return True

    def touch(self, key: Any, timeout: float | None, version: int) -> bool:
        with self._expiring([key], timeout, version):
            is_touched = self._store.touch(key, timeout, version=version)
        # Redis also returns False for a key that already has no timeout.
        if not (is_touched or (timeout is None and self._store.has_key(key, version=version))):
            self._forget([key], version)
        return is_touched

    def delete(self, key: Any, version: int) -> bool:
        self._forget([key], version)
        return self._store.delete(key, version=version)

    def delete_many(self, keys: Collection[Any], version: int) -> Any:
        if not self.is_django_redis:
            return self._store.delete_many([*map(companion_of, keys), *keys], version=version)
        # It returns a count, which must not include the companions.
        self._forget(keys, version)
        return self._store.delete_many(keys, version=version)

    def rewrite(
        self, companions: dict[str, str], write: Callable[[], Any], *, is_restored: bool
    ) -> Any:
        """Runs a write of django-redis whose effect on the timeouts of some slots is unknown."""
        store: Any = self._store
        store.delete_many(companions.values())
        result = write()
        # The write has succeeded, and a value without a companion only loses its copies.
        with contextlib.suppress(Exception):
            for slot, companion in companions.items() if is_restored else ():
                timeout = _seconds(store.pttl(slot))
                store.set(companion, deadline := _deadline(timeout), timeout)
                # A concurrent writer may have checked the companion before this one was written.
                if _deadline(_seconds(store.pttl(slot))) < deadline - _CONCURRENCY_S:
                    store.set(companion, _REVOKED, timeout)
        return result

    @contextlib.contextmanager
    def _expiring(
        self, keys: Collection[Any], timeout: float | None, version: int
    ) -> Iterator[None]:
        """Surrounds a write that gives the keys a new timeout."""
        deadline, companions = _deadline(timeout), [companion_of(key) for key in keys]
        try:
            self._store.set_many(dict.fromkeys(companions, deadline), timeout, version=version)
            yield
            self._check(companions, deadline, timeout, version)
        except BaseException:
            # The old values may remain. If the store fails again, the first error says more.
            with contextlib.suppress(Exception):
                self._forget(keys, version)
            raise

    def _check(
        self, companions: list[str], deadline: float, timeout: float | None, version: int
    ) -> None:
        found = self._store.get_many(companions, version=version)
        # Overwritten instead of deleted, so that a delayed `add` cannot take their place.
        if late := [it for it in found if _parse(found[it]) > deadline + _CONCURRENCY_S]:
            self._store.set_many(dict.fromkeys(late, _REVOKED), timeout, version=version)

    def _forget(self, keys: Collection[Any], version: int) -> None:
        if keys:
            self._store.delete_many([companion_of(key) for key in keys], version=version)


def seconds_until(deadline: float) -> float:
    """Returns how long a copy may still be served."""
    return deadline - time()


def _deadline(timeout: float | None) -> float:
    return _NEVER if timeout is None else time() + int(timeout) - _MARGIN_S


def _seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000


def _parse(companion: object) -> float:
    return companion if isinstance(companion, float) else _REVOKED


def companion_of(key: object) -> str:
    """Returns a key that sorts next to `key`, because DatabaseCache culls in key order."""
    text = str(key)
    digest = hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=12).hexdigest()
    return f"{_UNPORTABLE.sub('_', text[:_STEM_LENGTH_MAX])}:weft-deadline:{digest}"

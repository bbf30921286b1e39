"""Forwards the methods and arguments that django-redis adds to Django's cache API.

The names of a method's parameters show which arguments are keys. Unless the method is known to
leave values alone, it counts as a write of its first key argument, or of every key if it has none.
"""

import contextlib
import functools
import glob
import inspect
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from django.core.cache.backends.base import BaseCache

from ._shared import COMPANION_SUFFIX, Shared, companion_of

_KEY_PARAMETERS = ("key", "keys", "data", "source", "dest", "destination")
# These read, or else change a lock, set or hash, which Redis refuses for a key that has a value.
_HARMLESS = """
    ttl pttl lock sadd scard sdiff sinter sismember smembers smismember smove spop srandmember srem
    sscan sscan_iter sunion hdel hexists hkeys hlen hset zadd zcard zcount zincrby zpopmax zpopmin
    zrange zrangebyscore zrank zrem zremrangebyscore zrevrange zrevrangebyscore zscore
""".split()  # noqa: SIM905
# Takes the place of a key, to find the text that a key function puts around it.
_PLACEHOLDER = "\0"
_signature = functools.cache(inspect.signature)


@dataclass
class Commands:
    """The methods of a django-redis store, for the keys of the near cache `near`."""

    near: BaseCache
    store: Any
    renames: bool
    has_replicas: bool
    changing: Callable[[Iterable[str] | None], contextlib.AbstractContextManager[object]]

    def call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        # The backend's own methods take `*args`, and pass them to its client.
        declared = getattr(type(self.store.client), method, getattr(type(self.store), method))
        bound = _signature(declared).bind(None, *args, **kwargs)
        given = bound.arguments
        if method == "set" and given.get("nx") and not (given.get("xx") or "client" in given):
            timeout = given.get("timeout", self.near.default_timeout)
            return self.near.add(given["key"], given["value"], timeout, given.get("version"))
        if "timeout" not in given and method in ("set", "set_many", "add", "touch"):
            given["timeout"] = self.near.default_timeout

        def run() -> Any:
            return getattr(self.store, method)(*bound.args[1:], **bound.kwargs)

        if method in ("keys", "iter_keys"):
            return self._list(given, run)
        if method == "delete_pattern":
            return self._delete_pattern(given, run)
        located = [self._replace_keys(given, it) for it in list(given) if it in _KEY_PARAMETERS]
        if method in _HARMLESS:
            return run()
        companions = located[0] if located else {}
        # The caller's client may be a pipeline, which writes later. A replica's timeout may be old.
        is_restored = given.get("client") is None and not self.has_replicas
        with self.changing(map(str, companions) if located else None):
            return Shared(self.store).rewrite(companions, run, is_restored=is_restored)

    def _replace_keys(self, given: dict[str, Any], parameter: str) -> dict[str, str]:
        """Replaces an argument's keys with their slots. Returns the companion of each slot."""
        argument, companions = given[parameter], {}

        def slot_of(key: Any) -> str:
            slot, companions[slot] = self._locate(key, given, parameter)
            return slot

        if parameter == "data":
            given[parameter] = {slot_of(key): value for key, value in argument.items()}
        elif parameter == "keys":
            given[parameter] = [slot_of(key) for key in argument]
        else:
            given[parameter] = slot_of(argument)
        return companions

    def _locate(self, key: Any, given: dict[str, Any], parameter: str = "key") -> tuple[str, str]:
        """Returns the slots of a key and of its companion, in a type that the store keeps as is."""
        near, make_key, prefix = self.near, self.store.client.make_key, given.get("prefix")
        version = given.get(f"version_{parameter}", given.get("version"))
        version = near.version if version is None else version
        if self.renames and prefix is not None:
            key, prefix = near.key_func(key, prefix, version), None
        elif self.renames:
            key = near.make_key(key, version)
        return make_key(key, version, prefix), make_key(companion_of(key), version, prefix)

    def _replace_pattern(self, given: dict[str, Any], parameter: str) -> tuple[str, str]:
        """Makes a pattern match slots. Returns the text before and after the key in each."""
        slot, _ = self._locate(_PLACEHOLDER, given)
        head, _, tail = slot.partition(_PLACEHOLDER)
        given[parameter] = type(slot)(f"{glob.escape(head)}{given[parameter]}{glob.escape(tail)}")
        return head, tail

    def _list(self, given: dict[str, Any], run: Callable[[], Any]) -> Any:
        self._replace_pattern(given, "search")
        name = self.near.make_key(_PLACEHOLDER, given.get("version")) if self.renames else ""
        head, _, tail = name.partition(_PLACEHOLDER)
        if (names := run()) is None:
            return None
        names_of_values = (it for it in names if not COMPANION_SUFFIX.search(str(it)))
        keys = (it.removeprefix(head).removesuffix(tail) for it in names_of_values)
        return list(keys) if isinstance(names, list) else keys

    def _delete_pattern(self, given: dict[str, Any], run: Callable[[], Any]) -> Any:
        """Scans here, because a pattern can match a companion without its value, or the reverse."""
        head, tail = self._replace_pattern(given, "pattern")
        client, pattern = self.store.client, given["pattern"]
        # The copies of evicted values must go too, and no scan finds those.
        with self.changing(None):
            if given.get("client") is not None:
                return run()
            try:
                shards = getattr(client, "_serverdict", {}).values()
                servers = shards or [client.get_client(write=True)]
                size = given.get("itersize") or self.store._default_scan_itersize
                found = {it for one in servers for it in one.scan_iter(pattern, size)}
                texts = [it.decode() if isinstance(it, bytes) else it for it in found]
            except Exception:  # noqa: BLE001
                # The backend decides whether an outage raises an error.
                return run()
            slots = [type(pattern)(it) for it in texts if not COMPANION_SUFFIX.search(it)]
            keys = (it.removeprefix(head).removesuffix(tail) for it in slots)
            self.store.delete_many([self._locate(it, given)[1] for it in keys])
            return self.store.delete_many(slots) if slots else 0

"""Validates a near cache's entry in `CACHES`."""

import contextlib
import functools
import os
import re
import sys
from collections.abc import Iterator
from typing import Any

from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.db import BaseDatabaseCache
from django.core.cache.backends.filebased import FileBasedCache
from django.core.cache.backends.locmem import LocMemCache
from django.core.cache.backends.redis import RedisCache
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from .. import _cache, _project, _settings
from .._orm.wrapping import require_hooks
from .._table import Options, Table

# The TTL is shorter than that of `Cache`, because a miss costs only one read of the store.
_DEFAULTS = {"CAPACITY": 10_000, "TTL": 60, "MAX_STALENESS": None, "REPEAT_AFTER": None}


def store_of(alias: object, near_class: type) -> BaseCache:
    """Returns the current thread's instance of the shared store."""
    if not isinstance(alias, str) or alias not in caches.settings:
        raise _error(
            f"LOCATION must be the alias of a shared store in CACHES, not {alias!r}; the aliases "
            f"are {', '.join(map(repr, caches.settings))}"
        )
    remedy = "set LOCATION to the alias of a shared store, such as a DatabaseCache or RedisCache"
    entry = caches.settings[alias]
    # Checked by class, because creating a near cache that leads back to this one would not end.
    try:
        is_near = issubclass(_class_of(entry), near_class)
    except ImportError as error:
        raise _error(f"cannot import the backend of {alias!r}: {error}") from error
    if is_near:
        raise _error(f"{alias!r} is itself a NearCache; {remedy}")
    store = caches[alias]
    if isinstance(store, LocMemCache):
        raise _error(f"{alias!r} is a LocMemCache, which is separate in each process; {remedy}")
    if isinstance(store, BaseDatabaseCache):
        require_hooks()
    return store


def has_replicas(alias: str, store: BaseCache, table: Table) -> bool:
    """Returns whether the store reads from Redis replicas, which can return an old value."""
    entry = caches.settings[alias]
    servers, options = entry.get("LOCATION", ""), entry.get("OPTIONS", {})
    servers = re.split("[;,]", servers) if isinstance(servers, str) else servers
    if isinstance(store, RedisCache) and len(servers) > 1 and not table.options.repeat_after:
        raise _error(
            f"{alias!r} reads from Redis replicas, which can return a value after its "
            "invalidation; set REPEAT_AFTER in OPTIONS, or use an alias that lists only the primary"
        )
    # Packages such as django-redis also treat further servers as replicas, unless they shard.
    names = " ".join([*map(str, type(store).__mro__), str(options.get("CLIENT_CLASS"))]).lower()
    is_replicated = "sentinel" in names or (len(servers) > 1 and "shard" not in names)
    return is_replicated and ("redis" in names or "valkey" in names)


def tables_over(alias: str, near_class: type) -> Iterator[Table]:
    """Yields the table of each near cache in `CACHES` whose store may be that of `alias`."""
    for entry in caches.settings.values():
        # An entry that is invalid has no copies, and raises its own error when it is used.
        with contextlib.suppress(ImportError, KeyError, TypeError, ImproperlyConfigured):
            other = entry["LOCATION"]
            is_near = other in caches.settings and issubclass(_class_of(entry), near_class)
            if is_near and _place_of(other) == _place_of(alias):
                yield table_of(other, entry.get("OPTIONS", {}))


def table_of(alias: str, given: object) -> Table:
    """Returns the table that all threads share."""
    if not isinstance(given, dict):
        raise _error(f"OPTIONS must be a dict, not {given!r}")
    defaults = {**_DEFAULTS, "NAMESPACE": f"django.{alias}"}
    for name in given:
        if name not in defaults:
            raise _error(f"unknown option {name!r}; the options are {', '.join(defaults)}")
    chosen: dict[str, Any] = defaults | given
    try:
        namespace = _settings.name(chosen["NAMESPACE"])
    except (TypeError, ValueError) as error:
        raise _error(f"set a valid NAMESPACE in OPTIONS: {error}") from None
    try:
        options = _cache.options_of(
            chosen["CAPACITY"],
            chosen["TTL"],
            chosen["MAX_STALENESS"],
            copy=False,
            repeat_after=chosen["REPEAT_AFTER"],
            grace=None,
        )
        return _shared_table(namespace, options)
    except (TypeError, ValueError) as error:
        raise _error(str(error)) from None


# Under ASGI, Django creates a backend for each request, which should not search the file system.
@functools.cache
def _shared_table(namespace: str, options: Options) -> Table:
    # `override_settings` hides the module's name.
    name = settings.SETTINGS_MODULE or os.environ.get("DJANGO_SETTINGS_MODULE", "")
    file = getattr(sys.modules.get(name), "__file__", None)
    # A default repeat would not match `REPEAT_AFTER`, which permits copies from replicas.
    project = _project.of_file(file)
    return _cache.table_of(namespace, options, project, name, has_default_repeat=False)


def _place_of(alias: str) -> str:
    """Identifies a store's table or directory. Any two server addresses may lead to one server."""
    entry = caches.settings[alias]
    location = str(entry.get("LOCATION"))
    if issubclass(_class_of(entry), FileBasedCache):
        return os.path.realpath(location)
    return location.lower() if issubclass(_class_of(entry), BaseDatabaseCache) else ""


def _class_of(entry: dict[str, Any]) -> Any:
    return import_string(entry["BACKEND"])


def _error(message: str) -> ImproperlyConfigured:
    return ImproperlyConfigured(f"cannot configure NearCache: {message}")

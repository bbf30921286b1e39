"""Validates a near cache's entry in `CACHES`."""

import functools
import os
import re
import sys
from typing import Any

from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.locmem import LocMemCache
from django.core.cache.backends.redis import RedisCache
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from .. import _cache, _project, _settings
from .._table import Options, Table

# The TTL is shorter than that of `Cache`, because a miss costs only one read of the store.
_DEFAULTS = {"CAPACITY": 10_000, "TTL": 60, "MAX_STALENESS": None}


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
        is_near = issubclass(import_string(entry["BACKEND"]), near_class)
    except ImportError as error:
        raise _error(f"cannot import the backend of {alias!r}: {error}") from error
    if is_near:
        raise _error(f"{alias!r} is itself a NearCache; {remedy}")
    store = caches[alias]
    if isinstance(store, LocMemCache):
        raise _error(f"{alias!r} is a LocMemCache, which is separate in each process; {remedy}")
    servers = entry.get("LOCATION", "")
    servers = re.split("[;,]", servers) if isinstance(servers, str) else servers
    if isinstance(store, RedisCache) and len(servers) > 1:
        raise _error(
            f"{alias!r} reads from Redis replicas, which can return a value after its "
            "invalidation; use an alias that lists only the primary"
        )
    return store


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
            chosen["CAPACITY"], chosen["TTL"], chosen["MAX_STALENESS"], copy=False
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
    return _cache.table_of(namespace, options, _project.of_file(file))


def _error(message: str) -> ImproperlyConfigured:
    return ImproperlyConfigured(f"cannot configure NearCache: {message}")

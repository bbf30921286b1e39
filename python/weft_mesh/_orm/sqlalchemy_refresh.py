"""Gives a cached object the database's values when its session reads the same row.

A query keeps the values of an object that its session already has. Code that calls no cache would
thus get cached ones, and could write them back. The columns of such an object therefore expire when
a query finds it. Those that the query omits or finds unchanged get their objects back, so nothing
happens unless the row has changed. Its relationships stay cached, so a load that finds an object
with any does not store its result.
"""

import contextlib
import functools
from typing import Any

from sqlalchemy import event
from sqlalchemy.orm import Mapper, PassiveFlag, Session
from sqlalchemy.orm.attributes import instance_state

from . import wrapping
from .sqlalchemy import FOREIGN, is_beneath_async
from .wrapping import Method, around

# The keys in an object's `info` of its cached values, and of its expired ones with their originals.
_CACHED, _EXPIRED = "weft_mesh_cached", "weft_mesh_expired"
# The key of the names of its cached attributes that no query reloads.
_KEPT = "weft_mesh_kept"
# The attribute of an identity map that says that nothing reloads the result of its next lookup.
_IS_PASSIVE = "_weft_mesh_is_passive"
_RELOADS = PassiveFlag.SQL_OK | PassiveFlag.RELATED_OBJECT_OK
_EXPRESSION = ("query_expression", True)


def mark(state: Any, values: dict[str, Any]) -> None:
    """Records the cache's own, unchanged values from which an object has been filled."""
    state.info[_CACHED] = cached = state.info.get(_CACHED, {}) | values
    is_versioned, kept = (
        state.mapper.version_id_col is not None,
        state.info.setdefault(_KEPT, set()),
    )
    kept.update(it for it in cached if is_versioned or it in state.mapper.relationships)


def watch(session: Session) -> None:
    """Applies this module to a session, so that others pay almost nothing."""
    find = functools.partial(_find, session.identity_map)
    vars(session.identity_map).update({"get": find, _IS_PASSIVE: False})


def peek(rows: Any, key: object) -> Any:
    """Looks into an identity map without expiring anything."""
    return type(rows).get(rows, key)


def _is_cached(row: object) -> bool:
    return row is not None and _CACHED in instance_state(row).info


def _find(rows: Any, key: object, default: object = None) -> Any:
    found, is_passive = peek(rows, key), vars(rows).pop(_IS_PASSIVE, False)
    if is_passive or found is None:
        return default if found is None else found
    state: Any = instance_state(found)
    info = vars(state).get("info", {})
    if not vars(found).keys().isdisjoint(info.get(_KEPT, ())):
        FOREIGN.use()
    if _CACHED not in info:
        return found
    # A version column rejects an update from old values, unless it is renewed.
    if state.mapper.version_id_col is None and (not state.async_session or is_beneath_async()):
        cached, values = state.info.pop(_CACHED), vars(found)
        columns = [it.key for it in state.mapper.column_attrs if _EXPRESSION not in it.strategy_key]
        if names := state.unmodified.intersection(values, cached, columns):
            state.info[_EXPIRED] = {name: (values[name], cached[name]) for name in names}
            state.session.expire(found, names)
            state.expired = True
    return found


def _restore(state: Any, context: Any, _names: object) -> None:
    expired = vars(state).get("info", {}).pop(_EXPIRED, {})
    if getattr(context, "populate_existing", False) and not context.refresh_state:
        return
    for name, (value, cached) in expired.items():
        is_equal = state.mapper.c[name].type.compare_values
        # The caller may have changed a value in place, or kept a reference to it.
        if name not in state.dict or is_equal(state.dict[name], cached):
            state.dict[name] = value
            state.expired_attributes.discard(name)


@around(Session, "_identity_lookup")
def _look_up(session: Session, mapper: Any, key: Any, *, original: Method, **options: Any) -> Any:
    if "get" not in (attributes := vars(session.identity_map)):
        return original(session, mapper, key, **options)
    # A relationship from one cached object to another belongs to the cached result.
    is_internal = _CACHED in getattr(options.get("lazy_loaded_from"), "info", ())
    attributes[_IS_PASSIVE] = is_internal or options.get("passive", _RELOADS) & _RELOADS != _RELOADS
    identity = mapper.identity_key_from_primary_key(key, options.get("identity_token"))
    # Without a cache, this lookup would not flush.
    is_cached = _is_cached(peek(session.identity_map, identity))
    with session.no_autoflush if is_cached else contextlib.nullcontext():
        return original(session, mapper, key, **options)


@around(Session, "_merge")
def _merge(session: Session, state: Any, *args: Any, original: Method, **options: Any) -> Any:
    if "get" in (attributes := vars(session.identity_map)):
        key = state.key or state.mapper.identity_key_from_instance(state.obj())
        # A merge compares with the object that it finds, and does not load it.
        if options["load"] and _is_cached(peek(session.identity_map, key)):
            session.get(key[0], key[1], identity_token=key[2])
        attributes[_IS_PASSIVE] = True
    try:
        return original(session, state, *args, **options)
    finally:
        attributes.pop(_IS_PASSIVE, None)


if wrapping.is_enabled:
    event.listen(Mapper, "refresh", _restore, raw=True)

"""Copies SQLAlchemy's mapped objects into the caller's session, which can then commit changes.

`Session.merge` would overwrite the session's own objects, and drop attributes that are not mapped.
"""

import contextlib
import functools
import gc
import sys
from collections.abc import Callable, Iterator
from typing import Any

from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Mapper, Session, scoped_session
from sqlalchemy.orm.attributes import instance_state, set_committed_value
from sqlalchemy.orm.util import LoaderCriteriaOption

from .._table import warn_once
from .._transactions import current_load
from . import sqlalchemy_refresh, wrapping
from .sqlalchemy import CREATOR, adopting_current_rows, recent_sessions, transaction_of, unwrapped
from .sqlalchemy_refresh import peek

# The key under which the `info` of a stored object has its `_Origin`.
_ORIGIN = "weft_mesh"
# An application rarely has more than a few declarative bases.
_REGISTRIES_MAX = 64
# The parts of an object's state that describe its data.
_STATE = ("key", "identity_token", "load_options", "load_path", "modified")


class MappedCopier:
    """Copies the mapped objects of one result. `given` are the call's arguments."""

    def __init__(self, given: list[Any], is_cached: Callable[[], bool], is_storing: bool) -> None:
        self._given, self._is_cached, self._is_storing = given, is_cached, is_storing
        self._origins: dict[tuple[Session, Mapper[Any]], _Origin] = {}
        # The caller's session for each origin, and the objects that it will get.
        self._targets: dict[_Origin, tuple[Session | None, list[object]]] = {}

    def begin(self, row: Any) -> Any:
        """Returns the session's own object for a row, or else a copy that `finish` completes."""
        state: Any = instance_state(row)
        if (origin := state.info.get(_ORIGIN)) and origin not in self._targets:
            self._targets[origin] = (origin.find_session(self._given), [])
        session, added = self._targets.get(origin, (None, []))
        if session is not None and (own := peek(session.identity_map, state.key)) is not None:
            if vars(row).keys() - vars(own).keys():
                added.append(own)
            return own
        added.append(clone := state.manager.new_instance())
        new, values = instance_state(clone), vars(row)
        # These first values can be needed as the keys of a collection.
        vars(clone).update({it: values[it] for it in state.mapper.c.keys() if it in values})  # noqa: SIM118
        vars(new).update({it: getattr(state, it) for it in _STATE})
        new.expired_attributes, new.callables = set(state.expired_attributes), dict(state.callables)
        if self._is_storing:
            new.info[_ORIGIN] = self._origin_of(state)
        return clone

    def finish(self, values: dict[str, Any], clone: Any, copy: Callable[[Any], Any]) -> bool:
        """Completes a copy and returns True, or gives a session's object the values it lacks."""
        state, new = values.pop("_sa_instance_state"), instance_state(clone)
        if self._is_storing:
            # The copy builds its composites and association proxies from its own values.
            names = [it for it in values if it not in state.mapper.composites]
            values = {it: values[it] for it in names if not it.startswith("_AssociationProxy")}
        if is_own := new.persistent:
            # The session may have changed the row, so it reloads expired values if it can.
            kept = {*vars(clone), *(() if new.async_session else new.expired_attributes)}
            values = {name: value for name, value in values.items() if name not in kept}
            new.expired_attributes.difference_update(values)
            new.expired = new.expired and not values
        if values and not self._is_storing:
            sqlalchemy_refresh.mark(new, values)
        for name, value in values.items():
            if hasattr(type(value), "_sa_adapter") and name in state.mapper.relationships:
                set_committed_value(clone, name, [copy(it) for it in value._sa_adapter])
            else:
                vars(clone)[name] = copy(value)
        if state.modified:
            new.committed_state.update(copy(state.committed_state))
        if (events := new.manager.dispatch).unpickle:
            # With these, extensions such as `MutableDict` link a value to its new owner.
            events.pickle(new, links := dict[str, Any]())
            events.unpickle(new, links)
        return not is_own

    def attach(self) -> None:
        """Adds the copies to their sessions, which takes no connection."""
        for origin, (session, rows) in self._targets.items():
            if session is None or not rows:
                continue
            # If the loader has ended its transaction, the caller may be about to begin one.
            is_open = origin.was_open or session.expire_on_commit or session.in_transaction()
            # They stay detached if the session is closed for good, or forbids `autobegin`.
            with contextlib.suppress(InvalidRequestError), adopting_current_rows():
                with contextlib.nullcontext() if is_open else session.begin():
                    session.add_all(rows)
                sqlalchemy_refresh.watch(session)
                # The transaction cannot know of an invalidation between the lookup and its start.
                if not self._is_cached():
                    tables = {it.name for it in origin.mapper.tables}
                    transaction_of(session).foreign_tables |= tables

    def _origin_of(self, state: Any) -> object:
        """Returns None for an object without a session, and raises if it must not be stored."""
        session, name = state.session, state.class_.__name__
        if state.expired:
            raise TypeError(f"a commit has expired its {name}; set `expire_on_commit=False`")
        if session is not None and (state.modified or not state.persistent):
            raise TypeError(f"its {name} has changes that are not committed")
        if session is None or not wrapping.is_enabled:
            return None
        if any(isinstance(it, LoaderCriteriaOption) for it in state.load_options):
            # In another session, its relationships would load with the loader's filter.
            warn_once(
                f"a cached {name} has loader criteria, so its copies are in no session; query it "
                "again to change it"
            )
            return None
        if (key := (session, state.mapper)) not in self._origins:
            self._origins[key] = _Origin(*key, self._given)
        return self._origins[key]


class _Origin:
    """Describes the loader's session, so that a hit can find its caller's equivalent."""

    def __init__(self, session: Session, mapper: Mapper[Any], arguments: list[Any]) -> None:
        self.mapper, self.was_open = mapper, session.in_transaction()
        self._url, self._was_given = _url(session, mapper), session in _sessions_among(arguments)
        scopes = () if self._was_given else _scoped_sessions(mapper.registry)
        self._scoped = [it for it in scopes if _is_current(it, session)]
        load = current_load.get()
        self._was_private = bool(load and vars(session).get(CREATOR, 0) >= load.number)

    def find_session(self, arguments: list[Any]) -> Session | None:
        """Returns the session that the loader would have used for a call."""
        given = list(_sessions_among(self._scoped or arguments))
        if self._scoped or (self._was_given and len(set(given)) == 1):
            return next(iter(given), None)
        sessions = () if self._was_private else (*given, *reversed(recent_sessions()))
        return next((it for it in sessions if _url(it, self.mapper) == self._url), None)


def _url(session: Session, mapper: Mapper[Any]) -> object:
    """Ignores an overriding `get_bind`, which can choose a different replica each time."""
    with contextlib.suppress(InvalidRequestError):
        return Session.get_bind(session, mapper).engine.url
    return None


def _scoped_classes() -> tuple[type, ...]:
    module = sys.modules.get("sqlalchemy.ext.asyncio.scoping")
    return (scoped_session, getattr(module, "async_scoped_session", scoped_session))


def _sessions_among(values: list[Any]) -> Iterator[Session]:
    """Yields the sessions that the values are, stand for or belong to."""
    scoped = _scoped_classes()
    for value in values:
        if issubclass(type(value), scoped):
            # Its scope, such as Flask's application context, may not exist here.
            with contextlib.suppress(Exception):
                value = value()
        elif "_sa_class_manager" in vars(type(value)):
            value = getattr(vars(value).get("_sa_instance_state"), "session", None)
        if issubclass(type(value := unwrapped(value)), Session):
            yield value


@functools.lru_cache(_REGISTRIES_MAX)
def _scoped_sessions(_registry: object) -> list[Any]:
    """Searches the heap, once for each declarative base, because nothing else lists these.

    A request can hit before it has used a global one, such as Flask-SQLAlchemy's `db.session`.
    """
    classes = _scoped_classes()
    return [it for it in gc.get_referrers(*classes) if type(it) in classes]


def _is_current(scoped: Any, session: Session) -> bool:
    with contextlib.suppress(Exception):
        return bool(scoped.registry.has()) and unwrapped(scoped()) is session
    return False

"""Copies SQLAlchemy's mapped objects.

If a loader returns an object in a session, a hit puts its copy in the caller's session, so that
lazy relationships load and changes are committed as they are after a miss. `Session.merge` cannot
do this, because it overwrites the session's own objects and drops attributes that are not mapped.
"""

import contextlib
import functools
import gc
import sys
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from sqlalchemy import URL
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Mapper, Session, scoped_session
from sqlalchemy.orm.attributes import instance_state, set_committed_value

from .sqlalchemy import adopting_current_rows, recent_sessions, transaction_of, unwrapped

# The key under which the `info` of a stored object has its `_Origin`.
_ORIGIN = "weft_mesh"
# An application rarely has more than a few declarative bases.
_REGISTRIES_MAX = 64
# The parts of an object's state that describe its data.
_STATE = ("key", "identity_token", "load_options", "load_path", "modified")


class _Origin(NamedTuple):
    """Describes the loader's session, so that a hit can find its caller's equivalent."""

    mapper: Mapper[Any]
    database: URL | None
    scoped: Any
    was_given: bool
    was_in_transaction: bool


class MappedCopier:
    """Copies the mapped objects of one result. `given` are the call's arguments."""

    def __init__(self, given: list[Any], is_cached: Callable[[], bool], is_storing: bool) -> None:
        self._given, self._is_cached, self._is_storing = given, is_cached, is_storing
        self._origins: dict[tuple[Session, Mapper[Any]], _Origin] = {}
        # By the `id` of each origin: the caller's session, and the objects that it will get.
        self._targets: dict[int, tuple[_Origin, Session | None, list[object]]] = {}
        self._created: set[int] = set()

    def begin(self, row: Any) -> Any:
        """Returns the session's own object for a row, or else a copy that `finish` completes."""
        state: Any = instance_state(row)
        added: list[object] = []
        if not self._is_storing and (origin := state.info.get(_ORIGIN)):
            if id(origin) not in self._targets:
                self._targets[id(origin)] = (origin, self._find_session(origin), added)
            _, session, added = self._targets[id(origin)]
            if session is not None and (own := session.identity_map.get(state.key)) is not None:
                # A session must be in a transaction to hold values that are not expired.
                if instance_state(own).expired and not session.in_transaction():
                    added.append(own)
                return own
        added.append(clone := state.manager.new_instance())
        self._created.add(id(clone))
        new, values, described = instance_state(clone), vars(row), vars(state)
        # These first values can be needed as the keys of a collection.
        vars(clone).update({it: values[it] for it in state.mapper.c.keys() if it in values})  # noqa: SIM118
        vars(new).update({it: described[it] for it in _STATE if it in described})
        new.expired_attributes.update(state.expired_attributes)
        if state.callables:
            new.callables = dict(state.callables)
        if self._is_storing:
            new.info[_ORIGIN] = self._origin_of(state)
        return clone

    def finish(self, row: Any, clone: Any, copy: Callable[[Any], Any]) -> bool:
        """Completes a copy and returns True, or gives a session's object the values it lacks."""
        state, new, values = instance_state(row), instance_state(clone), vars(row).copy()
        del values["_sa_instance_state"]
        if self._is_storing:
            # The copy builds its composites and association proxies from its own values.
            names = [it for it in values if it not in state.mapper.composites]
            values = {it: values[it] for it in names if not it.startswith("_AssociationProxy")}
        if not (is_created := id(clone) in self._created):
            # The session may have changed the row, so it reloads expired values if it can.
            kept = {*vars(clone), *(() if new.async_session else new.expired_attributes)}
            values = {name: value for name, value in values.items() if name not in kept}
            new.expired_attributes.difference_update(values)
            new.expired = new.expired and not values
        elif state.modified:
            new.committed_state.update(copy(state.committed_state))
        for name, value in values.items():
            if hasattr(type(value), "_sa_adapter") and name in state.mapper.relationships:
                set_committed_value(clone, name, [copy(it) for it in value._sa_adapter])
            else:
                vars(clone)[name] = copy(value)
        if (events := new.manager.dispatch).unpickle:
            # With these, extensions such as `MutableDict` link a value to its new owner.
            events.pickle(new, links := dict[str, Any]())
            events.unpickle(new, links)
        return is_created

    def attach(self) -> None:
        """Adds the copies to their sessions, which takes no connection."""
        for origin, session, rows in self._targets.values():
            if session is None or not rows:
                continue
            # If the loader has ended its transaction, the caller may be about to begin one.
            stays_open = origin.was_in_transaction or session.expire_on_commit
            is_open = stays_open or session.in_transaction()
            # They stay detached if the session is closed for good, or forbids `autobegin`.
            with contextlib.suppress(InvalidRequestError), adopting_current_rows():
                with contextlib.nullcontext() if is_open else session.begin():
                    session.add_all(rows)
                # The transaction cannot know of an invalidation between the lookup and its start.
                if not self._is_cached():
                    tables = {it.name for it in origin.mapper.tables}
                    transaction_of(session).foreign_tables |= tables

    def _origin_of(self, state: Any) -> _Origin | None:
        """Returns None for an object without a session, and raises if it must not be stored."""
        session, name = state.session, state.class_.__name__
        if state.expired:
            raise TypeError(f"a commit has expired its {name}; set `expire_on_commit=False`")
        if session is None:
            return None
        if state.modified or not state.persistent:
            raise TypeError(f"its {name} has changes that are not committed")
        if (key := (session, state.mapper)) not in self._origins:
            was_given = session in _sessions_among(self._given)
            scopes = () if was_given else _scoped_sessions(state.mapper.registry)
            scoped = next((it for it in scopes if _is_current(it, session)), None)
            database = _database(session, state.mapper)
            is_open = session.in_transaction()
            self._origins[key] = _Origin(state.mapper, database, scoped, was_given, is_open)
        return self._origins[key]

    def _find_session(self, origin: _Origin) -> Session | None:
        """Returns the session that the loader would have used for this call."""
        given = list(_sessions_among([origin.scoped] if origin.scoped else self._given))
        if origin.scoped or (origin.was_given and len(set(given)) == 1):
            return next(iter(given), None)
        mapper, candidates = origin.mapper, (*given, *reversed(recent_sessions()))
        return next((it for it in candidates if _database(it, mapper) == origin.database), None)


def _database(session: Session, mapper: Mapper[Any]) -> URL | None:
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

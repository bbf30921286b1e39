"""The hooks of SQLAlchemy's sessions, which are separate because importing the ORM is costly."""

import weakref
from typing import Any

from sqlalchemy import Connection, event
from sqlalchemy.orm import (
    InstrumentedAttribute,
    Session,
    SessionTransaction,
    attributes,
    object_session,
)
from sqlalchemy.orm.identity import IdentityMap

from .._reads import load_hooks, running
from .._snapshots import Snapshot
from .._transactions import argument_hooks, current_load
from . import wrapping
from .sqlalchemy import (
    CREATOR,
    HAS_COMMITTED,
    STATE,
    OfSession,
    has_changed_rows,
    has_old_rows,
    is_adopting_current_rows,
    remember,
    transaction_of,
    unwrapped,
    use_session,
    wait,
)
from .wrapping import Method, around, expect

# The combinations of session and class that a load remembers having checked.
_KINDS_MAX = 8
# Applications sometimes delete this attribute to serialise an object.
_ROW_STATE = "_sa_instance_state"


def _begin(session: Session, begun: SessionTransaction) -> None:
    if begun.parent is not None:
        return
    last = session.__dict__.get(STATE)
    if not session.expire_on_commit and has_old_rows(session):
        last = transaction_of(session)
        transaction = OfSession(last.snapshot)
        transaction.foreign_tables = last.foreign_tables
    else:
        transaction = OfSession(Snapshot())
    session.__dict__[STATE] = transaction
    if last and last.is_open:
        transaction.succeed(last)
    # The change of an object can be what begins the transaction.
    if (changed := getattr(session.identity_map, "_modified", ())) or transaction.pending:
        transaction.use(writes=True)
    # The session may be older than these hooks.
    if type(changed) is set:
        session.identity_map._modified = _Modified(changed)


def _link(session: Session, _begun: SessionTransaction, connection: Connection) -> None:
    own, joined = transaction_of(session), transaction_of(connection)
    if joined not in own.members:
        own.members, own.has_connection = (*own.members, joined), True
        joined.sessions += (weakref.ref(session),)
    # The session's objects can outlast a transaction that began before the session's own.
    if joined.number < own.number and not joined.is_autocommit:
        own.snapshot, own.number = joined.snapshot, joined.number


def _commit(session: Session) -> None:
    # A savepoint has this event too.
    if not session.in_nested_transaction():
        session.__dict__[HAS_COMMITTED] = True
        transaction_of(session).may_have_committed = True


def _end(session: Session, ended: SessionTransaction) -> None:
    if ended.parent is not None:
        return
    own = transaction_of(session)
    for joined in own.members:
        own.may_have_committed |= joined.may_have_committed
        # The session has joined a transaction that the application commits later.
        if joined.is_open:
            joined.sessions = tuple(it for it in joined.sessions if it() is not session)
            joined.defer(own.pending)
    if peer := own.end(is_rolled_back=True):
        wait(peer)


def _adopt(session: Session, row: object) -> None:
    if not is_adopting_current_rows.get():
        transaction_of(session).foreign_tables |= set(_tables_of(row))
    if has_changed_rows(session):
        _change(session)


# The transaction may begin in a child task or thread, whose context its parent does not see.
@around(Session, "__init__")
def _create(session: Session, /, *args: Any, original: Method, **kwargs: Any) -> None:
    original(session, *args, **kwargs)
    remember(weakref.ref(session))
    if load := current_load.get():
        vars(session)[CREATOR] = load.number


# `Session.get` and many-to-one relationships can return an object without any event.
@around(Session, "_identity_lookup")
def _look_up(session: Session, /, *args: Any, original: Method, **kwargs: Any) -> Any:
    if (found := original(session, *args, **kwargs)) is not None:
        if current_load.get():
            use_session(session, " ".join(_tables_of(found)))
        else:
            remember(weakref.ref(session))
    return found


def _change(session: Session, _row: object = None) -> None:
    """Follows a change that is not flushed yet, and that a hit would skip."""
    if session.in_transaction():
        transaction_of(session).use(writes=True)


@around(Session, "delete", *(["delete_all"] if hasattr(Session, "delete_all") else []))
def _delete(session: Session, /, *args: Any, original: Method, **kwargs: Any) -> None:
    original(session, *args, **kwargs)
    _change(session)


class _Modified(set[Any]):
    """The changed objects of a session. Unlike an event, this sees only each one's first change."""

    def add(self, state: Any) -> None:
        set.add(self, state)
        if session := state.session:
            _change(session)


expect(hasattr(IdentityMap(), "_modified"), "IdentityMap._modified")


@around(IdentityMap, "__init__")
def _create_rows(rows: IdentityMap, *, original: Method) -> None:
    original(rows)
    rows._modified = _Modified()


def _read(row: Any) -> Any:
    """Sees each read of an attribute while a load runs, which can reach an object by any route."""
    if (load := current_load.get()) and (state := getattr(row, _ROW_STATE, None)):
        kind = (state.session_id, type(row), state.modified)
        if kind not in load.rows:
            load.rows, load.is_dependent = (kind, *load.rows[: _KINDS_MAX - 1]), True
            if session := state.session:
                use_session(session, " ".join(_tables_of(row)))
    return _getters[False](row)


# The function with which an attribute gets its object's values, by whether any load is running.
_getters: list[Any] = [getattr(attributes, "instance_dict", None), _read]
_NO_LOADS = frozenset[int]()


def _watch_reads() -> None:
    # The extension `instrumentation` installs a function of its own.
    if (current := vars(attributes)["instance_dict"]) is not _read:
        _getters[False] = current
    # Python does not switch threads within this statement, which has no call or branch.
    attributes.instance_dict = _getters[running != _NO_LOADS]


def _tables_of(row: object) -> list[str]:
    mapper = getattr(type(row), "__mapper__", None)
    return [table.name for table in mapper.tables] if mapper else []


def _use_argument(argument: object) -> None:
    is_row = hasattr(type(argument), "__mapper__") and hasattr(argument, _ROW_STATE)
    session: Any = object_session(argument) if is_row else unwrapped(argument)
    if issubclass(type(session), Session):
        use_session(session)


if wrapping.is_enabled:
    argument_hooks.append(_use_argument)
    event.listen(Session, "after_transaction_create", _begin)
    event.listen(Session, "after_begin", _link)
    event.listen(Session, "after_commit", _commit)
    event.listen(Session, "after_transaction_end", _end)
    event.listen(Session, "detached_to_persistent", _adopt)
    event.listen(Session, "transient_to_pending", _change)
    _getter_names = InstrumentedAttribute.__get__.__code__.co_names
    if expect("instance_dict" in _getter_names and _getters[False], "attributes.instance_dict"):
        load_hooks.append(_watch_reads)

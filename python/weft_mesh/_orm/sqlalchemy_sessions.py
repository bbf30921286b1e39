"""The hooks of SQLAlchemy's sessions, which are separate because importing the ORM is costly."""

from collections.abc import Callable
from typing import Any

from sqlalchemy import Connection, event
from sqlalchemy.orm import (
    InstanceState,
    InstrumentedAttribute,
    Session,
    SessionTransaction,
    object_session,
)

from .._snapshots import Snapshot
from .._transactions import argument_hooks, current_reads
from .sqlalchemy import (
    begin,
    end,
    has_old_rows,
    is_in_transaction,
    remember,
    state_of,
    transaction_of,
    unwrapped,
    use_session,
)
from .wrapping import around

# The combinations of session and class that a load remembers having checked.
_KINDS_MAX = 8
# Applications sometimes delete this attribute to serialise an object.
_ROW_STATE = "_sa_instance_state"


# The transaction may begin in a child task or thread, whose context its parent does not see.
@around(Session, "__init__")
def _create(original: Callable[..., None], session: Session, /, *args: Any, **kwargs: Any) -> None:
    original(session, *args, **kwargs)
    remember(session)


@event.listens_for(Session, "detached_to_persistent")
def _adopt(session: Session, row: object) -> None:
    state_of(session).foreign_tables |= set(_tables_of(row))


@event.listens_for(Session, "after_transaction_create")
def _begin_session(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        begin(session, transaction_of(session).snapshot if has_old_rows(session) else Snapshot())


@event.listens_for(Session, "after_begin")
def _link(session: Session, _transaction: SessionTransaction, connection: Connection) -> None:
    state_of(session).partners.add(connection)
    state_of(connection).partners.add(session)
    # The session's objects can outlast a transaction that began before the session's own.
    own, joined = transaction_of(session), transaction_of(connection)
    own.has_connection = True
    if joined.number < own.number and is_in_transaction(connection):
        own.snapshot, own.number = joined.snapshot, joined.number


@event.listens_for(Session, "after_transaction_end")
def _end_session(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        state = state_of(session)
        for connection in state.partners:
            state_of(connection).partners.discard(session)
            # The session has joined a transaction that the application commits later.
            if is_in_transaction(connection):
                transaction_of(connection).defer(state.transaction.pending)
        end(session)


# These three see a change before its flush, which a hit would skip.
@event.listens_for(Session, "transient_to_pending")
def _add(session: Session, _row: object) -> None:
    use_session(session)


@around(Session, "_delete_impl")
def _delete(original: Callable[..., None], session: Session, /, *args: Any, **kwargs: Any) -> None:
    original(session, *args, **kwargs)
    use_session(session)


@around(InstanceState, "_modified_event")
def _modify(original: Callable[..., None], state: Any, /, *args: Any, **kwargs: Any) -> None:
    was_modified = state.modified
    original(state, *args, **kwargs)
    if not was_modified and (session := state.session):
        use_session(session)


# `Session.get` and many-to-one relationships can return an object without any event.
@around(Session, "_identity_lookup")
def _look_up(original: Callable[..., Any], session: Session, /, *args: Any, **kwargs: Any) -> Any:
    if (found := original(session, *args, **kwargs)) is not None:
        use_session(session, " ".join(_tables_of(found)))
    return found


_get_attribute: Callable[..., Any] = InstrumentedAttribute.__get__


# A load can reach an object by any route. `around` would add a second call to every read.
def _read(attribute: Any, row: object, owner: type | None = None) -> Any:
    if (reads := current_reads()) and (state := getattr(row, _ROW_STATE, None)):
        kind = (state.session_id, owner, state.modified)
        if kind not in reads.rows and (session := state.session):
            reads.rows = (kind, *reads.rows[: _KINDS_MAX - 1])
            use_session(session, " ".join(_tables_of(row)))
    return _get_attribute(attribute, row, owner)


InstrumentedAttribute.__get__ = _read  # type: ignore[assignment, method-assign]


def _tables_of(row: object) -> list[str]:
    mapper = getattr(type(row), "__mapper__", None)
    return [table.name for table in mapper.tables] if mapper else []


def _use_argument(argument: object) -> None:
    is_row = hasattr(type(argument), "__mapper__") and hasattr(argument, _ROW_STATE)
    session: Any = object_session(argument) if is_row else unwrapped(argument)
    if issubclass(type(session), Session):
        use_session(session)


argument_hooks.append(_use_argument)

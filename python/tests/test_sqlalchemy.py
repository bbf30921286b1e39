"""SQLAlchemy's sessions and connections, over SQLite with snapshot isolation."""

import asyncio
import contextlib
import contextvars
import functools
import gc
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest.mock import NonCallableMock

import pytest
from sqlalchemy import create_engine, event, select, text, update
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session

import weft_mesh as weft
from support import eventually, until_stored, worker
from weft_mesh.sqlalchemy import invalidate_on_commit


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


RENAME = update(User).where(User.id == 1).values(name="new")


@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/db", connect_args={"isolation_level": None})
    pragmas = "PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF"
    event.listen(engine, "connect", lambda db, _: db.executescript(pragmas))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all([User(id=1, name="old"), User(id=2, name="same")])
    assert weft.ready()
    yield engine
    engine.dispose()


@pytest.fixture
def name(cache):
    @cache.cached(key="{number}")
    def name(db, number):
        return db.scalar(select(User.name).where(User.id == number))

    return name


@pytest.fixture
def other(engine, name):
    """Reads the name, or changes it, as another request."""

    def request(writes):
        with Session(engine) as session, session.begin():
            if writes:
                session.execute(RENAME)
                invalidate_on_commit(session, name, 1)
            return name(session, 1)

    return lambda *, writes=False: contextvars.Context().run(request, writes)


@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("kind", ["session", "scoped", "connection"])
def test_writer_alone_sees_its_write_until_the_commit(
    cache, engine, name, other, kind, is_early, end
):
    scoped = scoped_session(lambda: Session(engine))
    db = {"session": scoped, "scoped": lambda: scoped, "connection": engine.connect}[kind]()
    assert other() == "old"
    with contextlib.closing(db):
        invalidate_on_commit(db, name, 1) if is_early else None
        with db.begin_nested():
            db.execute(RENAME)
            assert (name(db, 1), other()) == ("new", "old")
            None if is_early else invalidate_on_commit(db, name, number=1)
        assert (other(), name(db, 1)) == ("old", "new")
        getattr(db, end)()
        assert other() == cache.get(1) == ("new" if end == "commit" else "old")


@pytest.mark.parametrize("kind", ["session", "connection"])
def test_reader_stores_only_what_has_not_changed_since(cache, engine, name, other, kind):
    with Session(engine) if kind == "session" else engine.connect() as db:
        # Frameworks run a request's steps in different contexts.
        contextvars.Context().run(db.scalar, select(User.id))
        other(writes=True)
        cache.invalidate("page")
        assert (cache.get_or_load("page", lambda: name(db, 1)), name(db, 2)) == ("old", "same")
        assert [cache.get(key) for key in (1, "page", 2)] == [None, None, "same"]
        assert other() == name(db, 1) == "new"


@pytest.mark.parametrize("has_committed", [False, True])
@pytest.mark.parametrize("how", ["get", "query", "argument", "closure"])
def test_row_that_a_session_holds_is_not_stored(cache, engine, other, how, has_committed):
    with Session(engine, expire_on_commit=False) as session:
        held = session.get(User, 1)
        session.commit() if has_committed else None
        other(writes=True)
        read = {
            "get": lambda: cache.get_or_load(1, lambda: session.get(User, 1).name),
            "query": lambda: cache.get_or_load(1, lambda: session.scalar(select(User)).name),
            "closure": lambda: cache.get_or_load(1, lambda: held.name),
            "argument": lambda: cache.cached(key="1")(lambda user: user.name)(held),
        }
        assert (read[how](), cache.get(1)) == ("old", None)


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("how", ["row", "dump", "thread"])
def test_session_of_another_context_counts_beside_a_new_one(cache, engine, other, how, is_changed):
    def dependency():
        session = Session(engine)
        return SimpleNamespace(db=session), [session.get(User, 1)]

    def through_thread():
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(repository.db.get, User, 1).result().__dict__["name"]

    def load(read):
        with Session(engine) as own:
            own.scalar(select(1))
        return read()

    repository, rows = contextvars.Context().run(dependency)
    with repository.db:
        setattr(rows[0], "name", "mine") if is_changed else other(writes=True)
        hidden = iter(rows)
        read = {
            "row": lambda: next(hidden).name,
            "dump": lambda: vars(rows[0])["name"],
            "thread": through_thread,
        }[how]
        assert cache.get_or_load(1, lambda: load(read)) == ("mine" if is_changed else "old")
    assert cache.get(1) is None


def test_change_that_is_not_flushed_is_not_stored(cache, engine):
    with Session(engine) as session:
        session.get(User, 1).name = "new"
        assert cache.get_or_load(1, lambda: session.get(User, 1).name) == "new"
    assert cache.get(1) is None


@pytest.mark.parametrize("change", ["set", "add", "delete"])
def test_change_that_is_not_flushed_gets_no_hit(engine, name, change):
    with Session(engine) as session:
        before, row = (name(session, 1), name(session, 3)), session.get(User, 1)
        {
            "set": lambda: setattr(row, "name", "new"),
            "add": lambda: session.add(User(id=3, name="new")),
            "delete": lambda: session.delete(row),
        }[change]()
        assert (name(session, 1), name(session, 3)) != before


def test_object_without_its_state_can_be_read(cache):
    del vars(row := User(name="plain"))["_sa_instance_state"]
    assert cache.get_or_load(1, lambda: row.name) == "plain"


def test_session_among_the_arguments_counts_in_any_context(cache, engine, name, other):
    detached = cache.cached(key="detached")(lambda db: contextvars.Context().run(name, db, 1))
    assert other() == "old"
    with Session(engine) as session:
        contextvars.Context().run(session.execute, RENAME)
        assert contextvars.Context().run(detached, db=session) == "new"
    assert (cache.get("detached"), cache.get(1)) == (None, "old")


@pytest.mark.parametrize("is_flushed", [False, True])
def test_write_counts_where_its_session_was_created(engine, name, other, is_flushed):
    def write():
        session.get(User, 1).name = "new"
        session.flush() if is_flushed else None

    with Session(engine) as session:
        contextvars.Context().run(write)
        name.invalidate(1)
        assert other() == "old"
        session.commit()
    assert other() == "new"


@pytest.mark.parametrize("how", ["add", "merge"])
def test_row_from_an_earlier_session_is_not_stored(cache, engine, other, how):
    with Session(engine) as session:
        held = session.get(User, 1)
    other(writes=True)
    with Session(engine) as session:
        held = session.merge(held, load=False) if how == "merge" else session.add(held) or held
        assert cache.get_or_load(1, lambda: session.get(User, 1).name) == "old"
        assert cache.get_or_load(1, lambda: session.scalar(select(User)).name) == "old"
        cache.get_or_load("unrelated", lambda: session.scalar(select(7)))
    assert (cache.get(1), cache.get("unrelated")) == (None, 7)


def test_row_from_an_earlier_session_does_not_affect_a_longer_name(cache, engine):
    with Session(engine) as session:
        held = session.get(User, 1)
    with Session(engine) as session:
        session.merge(held, load=False)
        cache.get_or_load(1, lambda: session.scalar(text("SELECT 7 AS users_id")))
    assert cache.get(1) == 7


@pytest.mark.parametrize("kind", ["session", "global", "connection"])
def test_transaction_from_before_the_join_keeps_its_results_to_itself(
    cache, engine, name, other, kind
):
    weft.close()
    with engine.connect() if kind == "connection" else Session(engine) as db:
        read = cache.cached(key="own {n}")(lambda n: name(db, n))
        read = read if kind == "global" else functools.partial(name, db)
        db.scalar(select(User.id))
        other(writes=True)
        assert [read(2) for _ in range(100)] == ["same"] * 100
        assert (cache.stats().misses, cache.stats().hits) == (1 + (kind == "global"), 99)
        assert (read(1), cache.get(1), other()) == ("old", None, "new")
        name.invalidate(2), cache.invalidate("own 2")
        fills = cache.stats().fills
        assert (read(2), cache.stats().fills) == ("same", fills)


def test_result_of_an_old_session_reaches_no_call_without_it(cache, engine, other):
    @cache.cached(key="optional")
    def name(db=None):
        with contextlib.nullcontext(db) if db else Session(engine) as session:
            return session.get(User, 1).name

    weft.close()
    with Session(engine) as db:
        db.scalar(select(User.id))
        other(writes=True)
        assert [name(db), name(db), name()] == ["old", "old", "new"]


def test_invalidation_is_repeated_after_the_commit_of_each_database(cache, engine, published):
    second = create_engine("sqlite://")
    event.listen(second, "commit", lambda _: published.append("commit"))
    # The order of the commits differs between sessions.
    for _ in range(20):
        with Session(engine) as session, session.begin():
            session.execute(RENAME)
            cache.invalidate(1)
            session.execute(text("DROP TABLE IF EXISTS t"), bind_arguments={"bind": second})
        assert published[-1] == "1"


def test_query_is_not_cached(cache, engine, caplog):
    for _ in range(2):
        with Session(engine) as session:
            assert cache.get_or_load(1, functools.partial(session.query, User)).session is session
    assert "a Query is not cached" in caplog.text


def test_session_from_before_the_hooks_bypasses_after_a_change(tmp_path, engine):
    source = f"""
        from sqlalchemy import create_engine
        from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
        class Base(DeclarativeBase): pass
        class User(Base):
            __tablename__ = "users"
            id: Mapped[int] = mapped_column(primary_key=True)
            name: Mapped[str]
        db = Session(create_engine({str(engine.url)!r}))
        import weft_mesh as weft
        name = weft.Cache("late").cached(lambda number: db.get(User, number).name)
        assert weft.ready()
    """
    with worker(tmp_path, source) as script:
        assert script("name(1), name(1), name.stats().hits") == ["old", "old", 1]
        assert script("setattr(db.get(User, 1), 'name', 'new') or name(1)") == "new"


def test_holder_of_the_last_connection_does_not_wait_for_a_load(cache, engine, name, monkeypatch):
    monkeypatch.setattr("weft_mesh._flights.WAIT_MAX_S", 3_600)
    small = create_engine(engine.url, pool_size=1, max_overflow=0)

    def request():
        with Session(small) as session, session.begin():
            return name(session, 1)

    with ThreadPoolExecutor(1) as pool, Session(small) as holder:
        holder.scalar(select(1))
        blocked = pool.submit(request)
        eventually(lambda: len(cache._table.open()), 1)
        assert name(holder, 1) == "old"
    assert blocked.result() == "old"
    small.dispose()


def test_forgotten_session_does_not_defeat_unrelated_functions(cache, engine, monkeypatch):
    monkeypatch.setattr("weft_mesh._snapshots.NEARBY_AGE_MAX_S", 0)
    with Session(engine) as session:
        session.scalar(select(1))
        cache.clear()
        assert cache.get_or_load(1, int) == cache.get(1) == 0


def test_loader_can_commit_a_transaction_of_its_own(cache, engine):
    def create():
        with Session(engine) as session, session.begin():
            return session.execute(RENAME).rowcount

    assert cache.get_or_load(1, create) == cache.get(1) == 1


def test_session_in_an_outer_transaction_invalidates_at_its_commit(cache, engine, name, other):
    with engine.begin() as connection:
        with Session(connection) as session, session.begin():
            invalidate_on_commit(session, name, 1)
            session.get(User, 1).name = "new"
        assert contextvars.Context().run(until_stored, cache, 1, other) == "old"
    assert other() == "new"


@pytest.mark.parametrize("end", ["rollback", "close"])
@pytest.mark.parametrize("kind", ["session", "connection"])
def test_rollback_invalidates_nothing(cache, engine, name, other, published, kind, end):
    assert other() == "old"
    with Session(engine) if kind == "session" else engine.connect() as db:
        db.execute(RENAME)
        with db.begin_nested():
            invalidate_on_commit(db, name, 1)
        getattr(db, end)()
    assert (cache.get(1), published) == ("old", [])


@pytest.mark.parametrize("is_first_outside", [False, True])
@pytest.mark.parametrize("kind", ["session", "connection"])
def test_invalidation_after_the_commit_needs_no_other(
    cache, engine, published, kind, is_first_outside
):
    with Session(engine) if kind == "session" else engine.connect() as db:
        db.execute(RENAME)
        db.commit()
        invalidate_on_commit(db, cache, 0) if is_first_outside else None
        for key in (1, 2):
            db.scalar(select(User.id))
            invalidate_on_commit(db, cache, key)
            assert published[-1] == str(key)


def test_rollback_after_an_earlier_commit_invalidates_nothing(cache, engine, published):
    with Session(engine) as session:
        session.execute(RENAME)
        session.commit()
        session.execute(RENAME)
        invalidate_on_commit(session, cache, 1)
    assert published == []


def test_refused_connection_invalidates_nothing(cache, published, tmp_path):
    unreachable = create_engine(f"sqlite:///{tmp_path}/missing/db")

    def write():
        with Session(unreachable) as session, session.begin():
            invalidate_on_commit(session, cache, 1)
            session.execute(RENAME)

    with pytest.raises(OperationalError):
        write()
    assert published == []


def test_commit_without_a_connection_invalidates(cache, published):
    with Session() as session, session.begin():
        invalidate_on_commit(session, cache, 1)
        assert published == []
    assert published == ["1"]


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("kind", ["session", "connection"])
@pytest.mark.parametrize(
    "options", [{"isolation_level": "AUTOCOMMIT"}, {"connect_args": {"isolation_level": None}}]
)
def test_rollback_in_autocommit_mode_invalidates(
    engine, name, other, published, options, kind, is_early
):
    autocommit = create_engine(engine.url, **options)
    with Session(autocommit) if kind == "session" else autocommit.connect() as db:
        db.begin()
        invalidate_on_commit(db, name, 1) if is_early else None
        assert other() == "old"
        db.execute(RENAME)
        if not is_early:
            invalidate_on_commit(db, name, 1)
            assert other() == "new"
        published.clear()
        db.rollback()
        assert "1" in published
    assert other() == "new"
    autocommit.dispose()


def test_commit_keeps_the_order_and_precedes_listeners(cache, engine, published):
    with Session(engine) as session, session.begin():
        event.listen(session, "after_commit", lambda _: published.append("listener"))
        invalidate_on_commit(session, cache, "user")
        session.execute(RENAME)
        invalidate_on_commit(session, cache, "page")
        published.clear()
    assert published[-3:] == ["user", "page", "listener"]


def test_commit_that_fails_covers_a_late_effect(cache, engine, name, other):
    with Session(engine) as session:
        event.listen(session.connection(), "commit", lambda _: 1 / 0)
        invalidate_on_commit(session, name, 1)
        with pytest.raises(ZeroDivisionError):
            session.commit()
    engine.dispose()
    assert other() == "old"
    eventually(lambda: cache.get(1), None)


def test_cursor_of_the_driver_is_not_reported(engine, caplog):
    with contextlib.closing(engine.raw_connection()) as connection:
        connection.cursor()
    assert not caplog.text


def test_dropped_session_stops_bypassing(cache, engine):
    Session(engine).execute(RENAME)
    gc.collect()
    assert cache.get_or_load(1, int) == cache.get(1) == 0


def test_autocommit_connection_is_no_transaction(cache, engine, name):
    automatic = create_engine(engine.url, isolation_level="AUTOCOMMIT")
    with automatic.connect() as connection:
        connection.execute(RENAME)
        invalidate_on_commit(connection, name, 1)
        assert name(connection, 1) == cache.get(1) == "new"
    automatic.dispose()


def test_async_commit_waits_for_a_peer_without_blocking_the_loop(
    engine, name, other, tmp_path, caplog, monkeypatch
):
    # Only the loop resumes the peer, so a wait that blocked it would not end.
    monkeypatch.setattr("weft_mesh._delivery._HANDOVER_WAIT_S", 3_600)

    async def main(peer):
        async_engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db")
        async with AsyncSession(async_engine) as session:
            await session.execute(RENAME)
            peer.send_signal(signal.SIGSTOP)
            os.waitpid(peer.pid, os.WUNTRACED)
            invalidate_on_commit(session, name, 1)
            assert (await session.run_sync(name, 1), other()) == ("new", "old")
            asyncio.get_running_loop().call_soon(peer.send_signal, signal.SIGCONT)
            await session.commit()
        await async_engine.dispose()

    with worker(tmp_path, "import weft_mesh as weft\n") as peer:
        assert peer("weft.ready()")
        asyncio.run(main(peer.process))
    assert other() == "new"
    assert "not confirmed" not in caplog.text


def test_result_is_not_cached(cache, engine, caplog):
    with Session(engine) as session:
        for _ in range(2):
            assert cache.get_or_load(1, lambda: session.scalars(select(User))).all()
    assert "a ScalarResult is not cached" in caplog.text


def test_other_arguments_are_refused(cache, engine):
    for other in (engine, NonCallableMock(spec=Session)):
        with pytest.raises(TypeError, match="expected an SQLAlchemy session"):
            invalidate_on_commit(other, cache, 1)

"""Each caller gets its own mapped object, in its own session."""

import asyncio
import contextvars
import dataclasses
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import JSON, ForeignKey, create_engine, event, inspect, select, update
from sqlalchemy.ext.associationproxy import association_proxy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    MappedAsDataclass,
    Session,
    attribute_keyed_dict,
    composite,
    defer,
    load_only,
    mapped_column,
    object_session,
    relationship,
    scoped_session,
    selectinload,
    sessionmaker,
    with_loader_criteria,
)

import weft_mesh as weft
from support import TIMEOUT_S


class Base(DeclarativeBase):
    pass


@dataclasses.dataclass
class Point:
    x: int
    y: int


class User(Base):
    __tablename__ = "users"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    profile = mapped_column(MutableDict.as_mutable(JSON))
    home: Mapped[Point] = composite(mapped_column("x", default=0), mapped_column("y", default=0))
    orders: Mapped[list["Order"]] = relationship(back_populates="user", cascade="all,delete-orphan")
    by_item = relationship("Order", collection_class=attribute_keyed_dict("item"), viewonly=True)
    items = association_proxy("orders", "item")


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]
    user_id = mapped_column(ForeignKey("users.id"))
    user: Mapped[User] = relationship(back_populates="orders")


class Plan(MappedAsDataclass, Base):
    __tablename__ = "plans"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


class Counter(Base):
    __tablename__ = "counters"
    id: Mapped[int] = mapped_column(primary_key=True)
    value: Mapped[int]
    version: Mapped[int] = mapped_column()
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


# Applications create this at import, like Flask-SQLAlchemy's `db.session`.
SCOPED = scoped_session(sessionmaker())


def create_database(path, name):
    engine = create_engine(f"sqlite:///{path}")
    event.listen(engine, "connect", lambda db, _: db.executescript("PRAGMA synchronous=OFF"))
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(User(id=1, name=name, profile={"tags": []}, orders=[Order(item="book")]))
        session.add(Plan(id=1, name=name))
    return engine


@pytest.fixture
def engine(tmp_path):
    assert weft.ready()
    engine = create_database(tmp_path / "db", "Ada")
    yield engine
    engine.dispose()


@pytest.fixture
def other_engine(tmp_path):
    engine = create_database(tmp_path / "other", "Bob")
    yield engine
    engine.dispose()


@pytest.fixture
def checkouts(engine):
    """Has an item for each time that a session takes a connection."""
    seen = []
    event.listen(engine, "checkout", lambda *_: seen.append(1))
    return seen


@pytest.fixture
def get_user(cache):
    return cache.cached(key="user")(lambda session: session.get(User, 1))


def requests(cache, engine, **options):
    """Yields the sessions of a request that must miss, and of two that must hit."""
    for _ in range(3):
        with Session(engine, **options) as session:
            yield session
    assert (cache.stats().misses, cache.stats().hits) == (1, 2)


def stored(engine, kind=User):
    with Session(engine) as session:
        return session.get(kind, 1)


@pytest.mark.parametrize("option", [None, True])
@pytest.mark.parametrize("kind", [User, Plan])
def test_hit_works_after_the_loading_request_commits(new_cache, engine, checkouts, kind, option):
    cache = new_cache(copy=option)
    get = cache.cached(key="row")(lambda session: session.get(kind, 1))
    for session in requests(cache, engine):
        row = get(session)
        assert (type(row), row.name, object_session(row)) == (kind, "Ada", session)
        assert not session.dirty
        session.commit()
    assert len(checkouts) == 1


@pytest.mark.parametrize("kind", [User, Plan])
def test_change_to_a_hit_is_committed_and_stays_out_of_the_cache(cache, engine, kind):
    get = cache.cached(key="row")(lambda session: session.get(kind, 1))
    for number, session in enumerate(requests(cache, engine)):
        row = get(session)
        row.name += str(number)
        # FastAPI's template does this with the current user.
        session.add(row)
        session.commit()
        assert stored(engine, kind).name == f"Ada{number}"


def test_mutable_values_belong_to_their_own_copy(cache, engine):
    @cache.cached(key="user")
    def get(session):
        user = session.get(User, 1)
        assert (user.home, user.items) == (Point(0, 0), ["book"])
        user.roles = ["member"]
        return user

    for number, session in enumerate(requests(cache, engine)):
        user = get(session)
        assert (user.profile, user.roles) == ({"tags": []}, ["member"])
        assert (user.home, user.items) == (Point(0, 0), ["book"])
        user.home.x = 5
        user.roles.clear()
        user.profile["tags"].append("changed")
        user.profile["number"] = number
        session.commit()
        assert stored(engine).profile == {"tags": ["changed"], "number": number}


def test_lazy_attributes_load_in_the_callers_session(cache, engine):
    get = cache.cached(key="user")(lambda db: db.get(User, 1, options=[defer(User.name)]))
    for session in requests(cache, engine):
        user = get(session)
        assert (user.name, user.orders[0].user) == ("Ada", user)


def test_loaded_relationships_are_copied(cache, engine, checkouts):
    options = [selectinload(User.orders), selectinload(User.by_item)]
    get = cache.cached(key="user")(lambda session: session.get(User, 1, options=options))
    for session in requests(cache, engine):
        user = get(session)
        (order,) = user.orders
        assert (user.by_item, order.user, order in session) == ({"book": order}, user, True)
        order.item = "changed"
        user.orders.append(added := Order())
        assert (added.user, added in session) == (user, True)
    assert len(checkouts) == 1


@pytest.mark.parametrize(
    ("load", "unwrap"),
    [
        (lambda db: db.scalars(select(Order)).all(), lambda it: it[0]),
        (lambda db: db.execute(select(Order.id, Order)).all(), lambda it: it[0].Order),
        (lambda db: db.execute(select(Order)).mappings().one(), lambda it: it["Order"]),
        (lambda db: db.get(User, 1).orders, lambda it: it[0]),
    ],
)
def test_object_in_a_row_or_collection_is_copied(cache, engine, load, unwrap):
    get, kinds = cache.cached(key="orders")(load), set()
    for session in requests(cache, engine):
        kinds.add(type(result := get(session)))
        order = unwrap(result)
        assert order.item == "book"
        order.item = "changed"
    assert len(kinds) == 1


def test_rows_of_columns_are_shared(cache, engine):
    get = cache.cached(key="names")(lambda session: session.execute(select(User.name)).all())
    first, *others = map(get, requests(cache, engine))
    assert others[0] is others[1] is first


def test_sessions_own_object_is_used_and_not_overwritten(cache, engine, get_user):
    with Session(engine) as session:
        assert get_user(session) is get_user(session)
    with Session(engine) as session:
        own = session.get(User, 1)
        own.name = "new"
        session.commit()
        for _ in ("expired", "loaded"):
            assert (get_user(session), own.name) == (own, "new")
    assert cache.stats().hits == 3


def test_async_session_gets_values_that_it_could_not_load(cache, engine):
    @cache.cached(key="user")
    async def get(session):
        return await session.get(User, 1, options=[selectinload(User.orders)])

    async def main():
        database = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        for number, has_own in enumerate([False, False, True]):
            async with AsyncSession(database) as session:
                own = await session.get(User, 1) if has_own else None
                for _ in ("new", "expired"):
                    user = await get(session)
                    assert (user.name, user.orders[0].item) == ("Ada", "book")
                    assert own in (None, user)
                    await session.commit()
                (await get(session)).profile["number"] = number
                await session.commit()
            assert stored(engine).profile == {"tags": [], "number": number}
        await database.dispose()

    asyncio.run(main())
    assert cache.stats().misses == 1


def test_object_from_a_closed_session_stays_detached(cache, engine):
    @cache.cached(key="user")
    def get(_callers):
        with Session(engine) as session:
            user = session.get(User, 1)
        user.name = "hidden"
        return user

    for session in requests(cache, engine):
        user = get(session)
        assert (inspect(user).detached, user.name) == (True, "hidden")
        user.name = "changed"
        session.commit()
    assert stored(engine).name == "Ada"
    with Session(engine) as session, session.begin():
        session.add(get(None))
    assert stored(engine).name == "hidden"


def test_new_object_is_copied_and_can_be_inserted(cache, engine):
    for session in requests(cache, engine):
        user = cache.get_or_load(1, lambda: User(name="new", orders=[Order(item="pen")]))
        assert inspect(user).transient
        session.add(user)
        session.commit()
        assert user.items == ["pen"]
    with Session(engine) as session:
        assert session.scalars(select(Order.user_id)).all() == [1, 2, 3, 4]


@pytest.mark.parametrize(
    "spoil",
    [
        lambda session, user: session.commit(),
        lambda session, user: (session.commit(), session.close()),
        lambda session, user: setattr(user, "name", "changed"),
        lambda session, user: user.orders.append(Order(item="pen")),
    ],
)
def test_expired_or_changed_object_is_not_stored(cache, engine, spoil):
    with Session(engine) as session:
        user = session.get(User, 1)
        assert cache.get_or_load(1, lambda: (spoil(session, user), user)[1]) is user
    assert (cache.stats().fills, cache.get(1)) == (0, None)


@pytest.mark.parametrize("autobegin", [False, True])
def test_hit_leaves_no_transaction_open_if_the_loader_left_none(cache, engine, autobegin):
    @cache.cached(key="user")
    def get(session):
        with session.begin():
            return session.get(User, 1)

    sessions = requests(cache, engine, expire_on_commit=False, autobegin=autobegin)
    for number, session in enumerate(sessions):
        user = get(session)
        with session.begin():
            user.name += str(number)
        assert stored(engine).name == f"Ada{number}"


def test_hit_without_a_usable_session_is_detached(cache, engine, get_user):
    with Session(engine) as session:
        get_user(session)
    for user in (contextvars.Context().run(cache.get, "user"), get_user(Session(autobegin=False))):
        assert (inspect(user).detached, user.name) == (True, "Ada")


@pytest.mark.parametrize("route", ["keyword", "self", "row", "scoped", "loader"])
def test_session_is_found_in_the_arguments(cache, engine, get_user, route):
    class Users:
        def __init__(self, session):
            self.session = session

        @cache.cached(key="method")
        def get(self):
            return self.session.get(User, 1)

    owner = cache.cached(key="owner")(lambda order: order.user)
    call = {
        "keyword": lambda it: get_user(session=it),
        "self": lambda it: Users(it).get(),
        "row": lambda it: owner(contextvars.Context().run(it.get, Order, 1)),
        "loader": lambda it: cache.get_or_load("loader", lambda: it.get(User, 1)),
        "scoped": lambda it: get_user(scoped_session(lambda: it)),
    }[route]
    for session in requests(cache, engine):
        # As in FastAPI, the session comes from another context.
        assert contextvars.Context().run(call, session) in session


def test_global_scoped_session_gets_a_hit_before_its_first_use(cache, engine):
    SCOPED.configure(bind=engine)
    get = cache.cached(lambda: SCOPED.get(User, 1))

    def request(number):
        get().name += str(number)
        SCOPED.commit()
        SCOPED.remove()

    for number in range(3):
        contextvars.Context().run(request, number)
        assert stored(engine).name == f"Ada{number}"
    assert cache.stats().hits == 2


def test_each_object_joins_the_session_of_its_database(cache, engine, other_engine):
    sessions = []
    get = cache.cached(key="users")(lambda: [it.get(User, 1) for it in sessions])
    for session in requests(cache, engine):
        with Session(other_engine) as other:
            sessions[:] = session, other
            users = get()
            assert [object_session(it) for it in users] == [session, other]
            assert [it.name for it in users] == ["Ada", "Bob"]
    with Session(other_engine) as other:
        assert [it in other for it in get()] == [False, True]


def test_object_from_a_replica_joins_the_session_that_is_passed(engine, other_engine, get_user):
    with Session(other_engine) as replica, Session(engine) as primary:
        get_user(replica)
        assert get_user(primary) in primary


def test_waiters_get_objects_in_their_own_sessions(cache, engine, monkeypatch):
    waiting, wait = threading.Semaphore(0), weft._flights.Flight.wait

    def announce(*args):
        waiting.release()
        return wait(*args)

    monkeypatch.setattr(weft._flights.Flight, "wait", announce)

    @cache.cached(key="user")
    def get(session):
        assert all(waiting.acquire(timeout=TIMEOUT_S) for _ in range(3))
        return session.get(User, 1)

    def request(_):
        with Session(engine) as session:
            user = get(session)
            name, user.name = user.name, "changed"
            return name, user in session

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(request, range(4))) == [("Ada", True)] * 4
    assert cache.stats().fills == 1


def test_result_read_from_a_hit_is_not_stored_after_its_invalidation(cache, engine, get_user):
    name = cache.cached(key="name")(lambda user: user.name)
    with Session(engine) as session:
        get_user(session)
    with Session(engine) as early:
        user = get_user(early)
        with Session(engine) as writer, writer.begin():
            writer.get(User, 1).name = "new"
        cache.invalidate("user", "name")
        assert name(user) == user.name == "Ada"
    with Session(engine) as session:
        assert name(get_user(session)) == "new"


def test_hit_that_an_invalidation_overtakes_is_not_stored_again(cache, engine, get_user):
    with Session(engine) as session:
        get_user(session)

    class Overtaken(Session):
        def add_all(self, rows):
            with engine.begin() as connection:
                connection.execute(update(User).values(name="new"))
            cache.invalidate("user")
            super().add_all(rows)

    with Overtaken(engine) as session:
        user = get_user(session)
        assert cache.get_or_load("name", lambda: user.name) == "Ada"
    assert cache.get("name") is None


def rename_behind_the_cache(engine):
    with Session(engine) as session, session.begin():
        session.execute(update(User).values(name="Eve"))
        session.add(Order(user_id=1, item="pen"))


@pytest.mark.parametrize("how", ["get", "query", "relationship", "cached"])
def test_hit_gives_no_old_values_to_other_code(cache, engine, how):
    users = cache.cached(key="users")(
        lambda db: db.scalars(select(User).options(selectinload(User.orders))).all()
    )
    with Session(engine) as session:
        users(session)
    rename_behind_the_cache(engine)
    with Session(engine) as session:
        [hit] = users(session)
        assert (hit.name, len(hit.orders)) == (users(session)[0].name, 1) == ("Ada", 1)
        read = {
            "get": lambda: session.get(User, 1).name,
            "query": lambda: session.scalar(select(User).with_for_update()).name,
            "relationship": lambda: session.get(Order, 2).user.name,
            "cached": lambda: cache.get_or_load("name", lambda: session.get(User, 1).name),
        }[how]
        assert (read(), len(hit.orders)) == ("Eve", 1)


def test_query_after_a_hit_keeps_the_callers_change(engine, get_user):
    with Session(engine) as session:
        get_user(session)
    rename_behind_the_cache(engine)
    with Session(engine, autoflush=False) as session:
        (hit := get_user(session)).profile = {"theme": "dark"}
        assert session.scalar(select(User)) is hit
        assert (hit.name, hit.profile) == ("Eve", {"theme": "dark"})


@pytest.mark.parametrize("how", ["get", "query"])
def test_hit_gives_no_old_values_to_other_asynchronous_code(cache, engine, how):
    @cache.cached(key="user")
    async def user(session):
        return await session.get(User, 1, options=[selectinload(User.orders)])

    async def main():
        async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        async with AsyncSession(async_engine) as session:
            await user(session)
        rename_behind_the_cache(engine)
        async with AsyncSession(async_engine) as session:
            hit = await user(session)
            assert (hit.name, hit.orders[0].user.name) == ("Ada", "Ada")
            await (session.get(User, 1) if how == "get" else session.scalar(select(User)))
            assert (hit.name, hit.orders[0].item) == ("Eve", "book")
        await async_engine.dispose()

    asyncio.run(main())


@pytest.mark.parametrize("how", ["get", "query", "some columns", "merge"])
def test_read_of_an_unchanged_row_leaves_a_hit_as_it_is(cache, engine, how):
    query = select(User).options(selectinload(User.orders))
    user = cache.cached(key="user")(lambda db: db.scalar(query))
    with Session(engine) as session:
        user(session)
    with Session(engine) as session:
        before = vars(hit := user(session)).copy()
        {
            "get": lambda: session.get(User, 1),
            "query": lambda: session.scalar(select(User)),
            "some columns": lambda: session.scalar(select(User).options(load_only(User.name))),
            "merge": lambda: session.merge(hit),
        }[how]()
        assert all(vars(hit)[name] is before[name] for name in ("name", "profile", "orders"))
        before["profile"]["theme"] = "dark"
        session.commit()
    assert stored(engine).profile == {"tags": [], "theme": "dark"}


def test_lookup_of_a_hit_does_not_flush(engine, get_user):
    with Session(engine) as session:
        get_user(session)
    with Session(engine) as session:
        hit = get_user(session)
        session.add(order := Order())
        assert (session.get(User, 1), order.id) == (hit, None)


def test_versioned_hit_is_not_renewed_by_a_read(cache, engine):
    counter = cache.cached(key="counter")(lambda db: db.get(Counter, 1))
    with Session(engine) as session, session.begin():
        session.add(Counter(id=1, value=0))
    with Session(engine) as session:
        counter(session)
    with Session(engine) as session:
        hit = counter(session)
        with engine.begin() as writer:
            writer.execute(update(Counter).values(value=100, version=2))
        # SQLAlchemy then rejects an update that is based on the old value.
        assert (session.get(Counter, 1), hit.value, hit.version) == (hit, 0, 1)


def test_object_with_loader_criteria_joins_no_other_session(cache, engine, caplog):
    query = select(User).options(with_loader_criteria(Order, Order.item == "nothing"))
    user = cache.cached(key="user")(lambda db: db.scalar(query))
    with Session(engine) as session:
        user(session)
    with Session(engine) as session:
        hit = user(session)
        assert (object_session(hit), len(session.get(User, 1).orders)) == (None, 1)
    assert "has loader criteria" in caplog.text


def test_object_from_the_loaders_own_session_joins_no_other(cache, engine):
    sessions = []
    user = cache.cached(lambda: sessions.append(Session(engine)) or sessions[0].get(User, 1))
    user(), sessions[0].close()
    with Session(engine):
        assert (object_session(user()), user.stats().hits) == (None, 1)


@pytest.mark.parametrize("is_found_before", [False, True])
def test_cached_relationship_is_not_stored_by_another_function(cache, engine, is_found_before):
    query = select(User).options(selectinload(User.orders))
    user = cache.cached(key="user")(lambda db: db.scalar(query))
    count = cache.cached(key="count")(lambda db: len(db.scalar(query).orders))
    plan = cache.cached(key="plan")(lambda db: db.get(Plan, 1).name)
    with Session(engine) as session:
        user(session)
    rename_behind_the_cache(engine)
    with Session(engine) as session:
        hit = user(session)
        assert not is_found_before or session.get(User, 1) is hit
        count(session), plan(session)
    with Session(engine) as session:
        assert (count(session), cache.get("plan")) == (2, "Ada")
    assert count.stats().not_stored == {"snapshot": 1}

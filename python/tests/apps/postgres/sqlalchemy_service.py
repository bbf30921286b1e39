"""The service in SQLAlchemy's ORM over psycopg, with one session for each request."""

from itertools import product

from sqlalchemy import create_engine, func, select, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from apps.postgres.handler import PORTS, Handler, item, page, serve
from apps.postgres.protocol import ISOLATION_LEVELS, READ_COMMITTED
from weft_mesh.sqlalchemy import invalidate_on_commit


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"

    id: Mapped[int] = mapped_column(primary_key=True)
    value: Mapped[int]


def engines(create, driver):
    """Returns the primary's engine for each isolation level, and the standby's."""
    url = f"postgresql+{driver}://weft@127.0.0.1:{{}}/postgres".format
    primary = {it: create(url(PORTS["primary"]), isolation_level=it) for it in ISOLATION_LEVELS}
    return primary | {None: primary[READ_COMMITTED]}, create(url(PORTS["standby"]))


PRIMARY, STANDBY = engines(create_engine, "psycopg")


class SessionHandler(Handler):
    def perform(self):
        # These references keep rows in the session's identity map, where they grow old.
        self.rows = []
        with Session(PRIMARY[self.request.isolation]) as self.session:
            self.run()
            if self.request.isolation:
                self.session.commit()

    def query(self, key):
        if key.server == "standby":
            with STANDBY.connect() as connection:
                return connection.scalar(select(func.same(Item.value)).where(Item.id == key.id))
        self.rows.append(row := self.session.get(Item, key.id))
        return row.value

    def write(self, key, value):
        if value % 3 == 0:
            self.session.flush()
            call = select(func.set_item(key.id, value))
            self.session.execute(call.execution_options(stream_results=value % 6 == 0)).one()
            self.session.expire_all()
        # An odd value stays in the session until its next flush.
        elif value % 2:
            self.session.get(Item, key.id).value = value
        else:
            self.session.execute(update(Item).filter_by(id=key.id).values(value=value))

    def invalidate(self, *keys):
        for function, key in product((item, page), keys):
            invalidate_on_commit(self.session, function[key.delay_s], key=key)

    def savepoint(self):
        self.savepoints.append(self.session.begin_nested())

    def release(self):
        self.savepoints.pop().commit()

    def undo(self):
        self.savepoints.pop().rollback()
        # SQLAlchemy keeps the undone values of rows that were loaded after their update.
        self.session.expire_all()


application = serve(SessionHandler)

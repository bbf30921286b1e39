"""Work of Django and SQLAlchemy that calls no cache, and the Python calls that it takes."""

import sys

import django
from django.conf import settings
from django.db import connection, models, transaction
from sqlalchemy import create_engine, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
)
django.setup()


class Item(models.Model):
    class Meta:
        app_label = "shop"


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id: Mapped[int] = mapped_column(primary_key=True)
    visits: Mapped[int]


with connection.schema_editor() as editor:
    editor.create_model(Item)
engine = create_engine("sqlite://")
Base.metadata.create_all(engine)
with Session(engine) as first, first.begin():
    first.add(User(id=1, visits=0))
ROW, ONE = User(visits=0), text("SELECT 1")


def get():
    with Session(engine) as session:
        session.get(User, 1)


def update():
    with Session(engine) as session, session.begin():
        session.get(User, 1).visits += 1


def core():
    with engine.connect() as db:
        db.scalar(ONE)


def attribute():
    ROW.visits += 1


def query():
    Item.objects.first()


def raw():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")


WORK = {it.__name__: it for it in (get, update, core, attribute, query)}
WORK |= {f"{it.__name__} in atomic": transaction.atomic(it) for it in (query, raw)}


def calls():
    """Returns the Python calls of each kind of work."""
    counts = {}
    for name, work in WORK.items():
        work()
        events = []
        sys.setprofile(lambda _frame, event, _value, events=events: events.append(event))
        work()
        sys.setprofile(None)
        counts[name] = events.count("call")
    return counts

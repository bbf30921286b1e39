"""The shop's scripts: `python -m apps.fastapi_shop.jobs NAME`."""

import sys
from collections import Counter

from sqlalchemy import func, select
from sqlalchemy.orm import Session

import weft_mesh as weft
from apps.fastapi_shop.models import Base, Order, Product, User, engine, exchange_rate, user_by_id


def create_shop():
    """Creates the tables and their first rows."""
    Base.metadata.create_all(engine)
    with Session(engine) as db, db.begin():
        db.add_all(User(username=name.lower(), first_name=name) for name in ("Ada", "Bob"))
        db.add(Product(name="Sencha", category="tea", price=70))
        db.add(Product(name="Assam", category="tea", price=50))


def import_orders():
    """Inserts 500 orders in one transaction."""
    weft.ready()
    with Session(engine) as db:
        for amount in range(500):
            db.add(order := Order(user_id=2))
            order.total = amount * exchange_rate("EUR")
            db.flush()
        db.commit()
        print(db.scalar(select(func.sum(Order.total)).where(Order.user_id == 2)))


def report():
    """Counts the first 100 orders by customer, in a session that precedes the join."""
    with Session(engine) as db:
        orders = db.scalars(select(Order).order_by(Order.id).limit(100)).all()
        weft.ready()
        print(dict(Counter(user_by_id(db, order.user_id).first_name for order in orders)))


if __name__ == "__main__":
    {job.__name__: job for job in (create_shop, import_orders, report)}[sys.argv[1]]()

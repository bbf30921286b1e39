"""The tables and their cached queries. `PGHOST` and libpq's other variables locate the data."""

from datetime import datetime

from sqlalchemy import ForeignKey, create_engine, func, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

import weft_mesh as weft
from apps.shops.instruments import count_run, traced

engine = create_engine("postgresql+psycopg://")
async_engine = create_async_engine("postgresql+asyncpg://")
cache = weft.Cache("shop")


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class User(Base):
    __tablename__ = "user"
    username: Mapped[str]
    first_name: Mapped[str]
    email: Mapped[str] = mapped_column(default="")
    orders: Mapped[list["Order"]] = relationship(order_by="Order.id")


class Login(Base):
    __tablename__ = "logins"
    token: Mapped[str]
    user_id: Mapped[int] = mapped_column(ForeignKey("user.id"))


class Product(Base):
    __tablename__ = "products"
    name: Mapped[str]
    category: Mapped[str]
    price: Mapped[int]


class Order(Base):
    __tablename__ = "orders"
    user_id: Mapped[int] = mapped_column(ForeignKey("user.id"))
    total: Mapped[int]
    created_at: Mapped[datetime] = mapped_column(server_default=func.now())


@cache.cached(key="user:{user_id}")
def user_by_id(db: Session, user_id: int) -> User | None:
    count_run()
    return db.get(User, user_id)


@cache.cached(key="products:{category}", tags=["products"])
async def products_in(db: AsyncSession, category: str) -> list[Product]:
    count_run()
    return list(await db.scalars(select(Product).filter_by(category=category).order_by(Product.id)))


@cache.cached(key="label:{product_id}:{language}", tags=["products"])
@traced
def label(db: Session, product_id: int, language: str = "en") -> str:
    count_run()
    return f"{db.get(Product, product_id).name} ({language})"


@cache.cached(key="rate:{currency}")
def exchange_rate(currency: str) -> int:
    count_run()
    return {"EUR": 2, "GBP": 3}[currency]

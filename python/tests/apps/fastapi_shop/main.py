"""A shop in FastAPI and SQLAlchemy."""

import secrets
from typing import Annotated

from fastapi import Body, Cookie, Depends, FastAPI, HTTPException, Request
from fastapi.responses import HTMLResponse, RedirectResponse
from pydantic import BaseModel
from sqlalchemy import func, select
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from apps.fastapi_shop import models
from apps.fastapi_shop.models import Login, Order, Product, User, cache
from apps.shops.instruments import count_run
from weft_mesh.sqlalchemy import invalidate_on_commit

app = FastAPI()


class OrderData(BaseModel):
    total: int


class ProductOut(BaseModel):
    name: str
    price: int


class ProfileIn(BaseModel):
    first_name: str
    email: str


class ProfileOut(BaseModel):
    first_name: str
    orders: list[OrderData]


def get_db():
    with Session(models.engine) as db:
        yield db


async def get_async_db():
    async with AsyncSession(models.async_engine) as db:
        yield db


Db = Annotated[Session, Depends(get_db)]
AsyncDb = Annotated[AsyncSession, Depends(get_async_db)]


def get_current_user(db: Db, sessionid: Annotated[str | None, Cookie()] = None) -> User:
    user_id = sessionid and db.scalar(select(Login.user_id).filter_by(token=sessionid))
    if not user_id:
        raise HTTPException(302, headers={"Location": "/login"})
    return models.user_by_id(db, user_id)


CurrentUser = Annotated[User, Depends(get_current_user)]


@app.middleware("http")
async def renew_session(request: Request, call_next):
    response = await call_next(request)
    if token := request.cookies.get("sessionid"):
        response.set_cookie("sessionid", token, max_age=3600)
    return response


@app.post("/login")
def log_in(db: Db, username: Annotated[str, Body(embed=True)]):
    token = secrets.token_hex()
    db.add(Login(token=token, user_id=db.scalar(select(User.id).filter_by(username=username))))
    db.commit()
    response = RedirectResponse("/me", 302)
    response.set_cookie("sessionid", token)
    return response


@app.get("/prices/{category}")
@cache.cached(key="prices:{category}", tags=["products"])
def prices(db: Db, category: str):
    count_run()
    products = db.scalars(select(Product).filter_by(category=category).order_by(Product.id))
    return HTMLResponse("".join(f"<li>{it.name}: {it.price}</li>" for it in products))


@app.get("/categories/{category}", response_model=list[ProductOut])
async def product_list(db: AsyncDb, category: str, discount: int = 0):
    products = await models.products_in(db, category)
    for product in products:
        product.price -= discount
    return products


@app.get("/products/{product_id}/label")
def product_label(db: Db, product_id: int) -> str:
    return models.label(db, product_id)


@app.post("/products/{product_id}/price")
def set_price(db: Db, product_id: int, price: Annotated[int, Body(embed=True)]):
    product = db.get(Product, product_id)
    product.price = price
    invalidate_on_commit(db, cache, tag="products")
    db.commit()
    return RedirectResponse(f"/categories/{product.category}", 302)


@app.get("/me", response_model=ProfileOut)
def profile(user: CurrentUser):
    return user


@app.post("/me", response_model=ProfileOut)
def change_profile(db: Db, user: CurrentUser, changes: ProfileIn):
    user.first_name = changes.first_name
    if "@" not in changes.email:
        raise HTTPException(422, "invalid email")
    user.email = changes.email
    invalidate_on_commit(db, models.user_by_id, user_id=user.id)
    db.commit()
    db.refresh(user)
    return user


@app.post("/orders", response_model=OrderData, status_code=201)
def place_order(db: Db, user: CurrentUser, data: OrderData):
    db.add(Order(user_id=user.id, total=data.total))
    db.commit()
    return data


@app.get("/sales")
def sales(db: Db) -> dict[str, int]:
    is_past = Order.created_at <= func.statement_timestamp()
    return {"count": db.scalar(select(func.count(Order.id)).where(is_past))}

"""A price list in SQLite, which every gunicorn worker caches in its own memory."""

import json
import os
import re
import sqlite3
from collections.abc import Callable, Mapping
from contextlib import closing
from http import HTTPStatus
from typing import Any

import weft_mesh as weft

DATABASE = os.environ.get("PRICES_DB", "prices.db")

prices = weft.Cache("prices", capacity=10_000, ttl=300)


def execute(statement: str, *parameters: object) -> Any:
    """Runs and commits one statement, and returns its first row."""
    with closing(sqlite3.connect(DATABASE)) as db, db:
        return db.execute(statement, parameters).fetchone()


@prices.cached(key="{item}")
def price(item: str) -> int | None:
    row = execute("SELECT cents FROM prices WHERE item = ?", item)
    return row[0] if row else None


def set_price(item: str, cents: int) -> None:
    execute("REPLACE INTO prices VALUES (?, ?)", item, cents)
    # Only after the commit, or another worker could load the old price again.
    price.invalidate(item)
    # Optional: waits for all workers, so that the client's next request sees its own write.
    weft.flush()


def respond(environ: Mapping[str, Any]) -> tuple[HTTPStatus, dict[str, object]]:
    if not (path := re.fullmatch(r"/prices/(\w{1,64})", environ["PATH_INFO"])):
        return HTTPStatus.NOT_FOUND, {"error": "use /prices/ITEM"}
    item = path[1]
    if environ["REQUEST_METHOD"] == "PUT":
        if not re.fullmatch(rb"\d{1,9}", body := environ["wsgi.input"].read(10)):
            return HTTPStatus.BAD_REQUEST, {"error": "send a price in cents"}
        set_price(item, int(body))
    if (cents := price(item)) is None:
        return HTTPStatus.NOT_FOUND, {"error": f"{item} has no price"}
    return HTTPStatus.OK, {"cents": cents, "worker": os.getpid(), "hits": prices.stats().hits}


def app(environ: Mapping[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    status, body = respond(environ)
    start_response(f"{status.value} {status.phrase}", [("Content-Type", "application/json")])
    return [f"{json.dumps(body)}\n".encode()]


execute("CREATE TABLE IF NOT EXISTS prices (item TEXT PRIMARY KEY, cents INTEGER NOT NULL)")

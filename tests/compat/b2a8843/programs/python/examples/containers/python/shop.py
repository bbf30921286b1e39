"""A web service that counts the likes of a shop's items in PostgreSQL, and caches the counts.

`rust/src/main.rs` has the same routes, cache name and keys, so each invalidates the other.
"""

import json
import logging
import os
import re
import socket
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any

import psycopg
import weft_mesh as weft

SELECT = """SELECT coalesce(max(count), 0), date_part('epoch', now())
    FROM likes WHERE item = %s"""
INCREMENT = """INSERT INTO likes VALUES (%s, 1)
    ON CONFLICT (item) DO UPDATE SET count = likes.count + 1
    RETURNING count, date_part('epoch', now())"""

# Weft's warnings, such as a wrong key or seed, go to the logger `weft_mesh`.
logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(levelname)s %(message)s")

cache = weft.Cache("likes", ttl=300)
# Each gunicorn worker handles one request at a time, so it needs one connection.
db: psycopg.Connection[tuple[int, float]] | None = None


def query(statement: str, item: str) -> tuple[int, float]:
    """Commits a statement. Returns the count, and the Unix time at which the database read it."""
    global db
    if db is None or db.closed:
        db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
    return db.execute(statement, [item]).fetchall()[0]


@cache.cached(key="{item}")
def likes(item: str) -> tuple[int, float]:
    return query(SELECT, item)


def like(item: str) -> tuple[int, float]:
    # Invalidates the key in every process, even if the statement fails after its commit.
    with likes.changing(item=item):
        return query(INCREMENT, item)


def health() -> dict[str, object]:
    status = weft.status()
    findings = [status.problem, *status.warnings] if status.problem else status.warnings
    return {"caching": not status.problem, "findings": findings, "members": status.members}


def respond(method: str, path: str) -> tuple[HTTPStatus, dict[str, object]]:
    if path == "/health":
        # Always succeeds, because a fault of another peer must not take this one out of service.
        return HTTPStatus.OK, health()
    if method in ("GET", "POST") and (route := re.fullmatch(r"/likes/([^/]+)", path)):
        count, loaded_at = like(route[1]) if method == "POST" else likes(route[1])
        return HTTPStatus.OK, {"likes": count, "loaded_at": loaded_at}
    return HTTPStatus.NOT_FOUND, {"error": "use GET or POST /likes/ITEM, or GET /health"}


def app(environ: Mapping[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    # WSGI decodes the path as Latin-1. Both services must derive the same key from it.
    path = environ["PATH_INFO"].encode("latin-1").decode(errors="replace")
    status, body = respond(environ["REQUEST_METHOD"], path)
    body["process"] = f"{socket.gethostname()}/{os.getpid()}"
    start_response(f"{status.value} {status.phrase}", [("Content-Type", "application/json")])
    return [json.dumps(body).encode()]

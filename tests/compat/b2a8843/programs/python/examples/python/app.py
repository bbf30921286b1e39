"""A price service that caches reads in its own process. The local Weft agent invalidates them."""

import os
from http import HTTPStatus

import redis
from flask import Flask, request
from flask.typing import ResponseReturnValue
from redis.cache import CacheConfig

app = Flask(__name__)
# Client-side caching needs RESP3, which carries the invalidations.
store = redis.Redis.from_url(
    os.environ.get("REDIS_URL", "redis://127.0.0.1:6380"),
    protocol=3,
    cache_config=CacheConfig(max_size=10_000),
)


@app.get("/prices/<item>")
def get_price(item: str) -> ResponseReturnValue:
    # Only the first read after a change reaches the agent.
    cents = store.get(f"price:{item}")
    if cents is None:
        return {"error": f"{item} has no price"}, HTTPStatus.NOT_FOUND
    return {"cents": int(cents)}


@app.put("/prices/<item>")
def set_price(item: str) -> ResponseReturnValue:
    match request.get_json():
        case {"cents": cents} if type(cents) is int and cents >= 0:
            store.set(f"price:{item}", cents)
            return "", HTTPStatus.NO_CONTENT
        case _:
            return {"error": "cents must be a non-negative integer"}, HTTPStatus.BAD_REQUEST


@app.delete("/prices/<item>")
def delete_price(item: str) -> ResponseReturnValue:
    store.delete(f"price:{item}")
    return "", HTTPStatus.NO_CONTENT


@app.errorhandler(redis.RedisError)
def store_unavailable(error: redis.RedisError) -> ResponseReturnValue:
    """The agent is down, is loading, or cannot prove that its data is fresh."""
    app.logger.warning("Redis command failed: %s", error)
    return {"error": "prices are unavailable"}, HTTPStatus.SERVICE_UNAVAILABLE

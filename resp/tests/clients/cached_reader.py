"""Reads each key named on stdin through redis-py's client-side cache, and prints the result."""

import json
import sys

import redis
from redis.cache import CacheConfig

client = redis.Redis.from_url(
    sys.argv[1], protocol=3, cache_config=CacheConfig(), decode_responses=True
)
for line in sys.stdin:
    try:
        result = {"value": client.get(line.strip())}
    except redis.ResponseError as error:
        result = {"error": str(error)}
    print(json.dumps(result), flush=True)

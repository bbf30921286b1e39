"""The application that every server runs: versions in files, behind a cache that never expires.

A request is a list of an operation, a key and a version. Replies carry times of the monotonic
clock, which all processes of a host share, so that the test can order reads and acknowledgements.
"""

import asyncio
import atexit
import json
import os
import time
from pathlib import Path

import weft_mesh as weft

TRUTH = Path(os.environ["TRUTH_DIR"])
# The time between reading a version and returning it, in which a write can overtake the load.
LOAD_S = 0.002
TIMEOUT_S = 60

versions = weft.Cache("versions", ttl=None)


@versions.cached(key="sync:{key}", tags=["{key}"])
def load(key):
    version = int((TRUTH / key).read_text())
    time.sleep(LOAD_S)
    return {"version": version, "loaded_by": os.getpid(), "loaded_at": time.monotonic_ns()}


@versions.cached(key="async:{key}", tags=["{key}"])
async def load_async(key):
    return await asyncio.to_thread(load.__wrapped__, key)


def store(key, version):
    draft = TRUTH / f"{key}.draft"
    draft.write_text(str(version))
    draft.replace(TRUTH / key)


def reply(began_at, **fields):
    return {"pid": os.getpid(), "began_at": began_at, "ended_at": time.monotonic_ns(), **fields}


def perform(request):
    operation, key, version = request
    if operation == "join_and_read":
        assert weft.ready(TIMEOUT_S), weft.status()
    began_at = time.monotonic_ns()
    if operation == "write_at_exit":
        atexit.register(perform, ("write", key, version))
        return perform(("join_and_read", key, 0))
    if operation.endswith("read"):
        return reply(began_at, **load(key))
    store(key, version)
    if version % 2:
        load.invalidate(key)
    else:
        versions.invalidate_tag(key)
    if operation == "write_and_flush":
        weft.flush(TIMEOUT_S)
    return reply(began_at, version=version)


async def perform_async(request):
    operation, key, version = request
    if operation == "join_and_read":
        assert await weft.ready_async(TIMEOUT_S), weft.status()
    began_at = time.monotonic_ns()
    if operation.endswith("read"):
        return reply(began_at, **await load_async(key))
    store(key, version)
    if version % 2:
        await load_async.invalidate_async(key)
    else:
        await versions.invalidate_tag_async(key)
    if operation == "write_and_flush":
        await weft.flush_async(TIMEOUT_S)
    return reply(began_at, version=version)


def request_of(path):
    _, operation, key, version = path.split("/")
    return operation, key, int(version)


def wsgi(environ, start_response):
    body = json.dumps(perform(request_of(environ["PATH_INFO"]))).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, _receive, send):
    body = json.dumps(await perform_async(request_of(scope["path"]))).encode()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})


def fill_before_fork():
    """Makes this process a peer with an entry, which its children inherit but must not serve."""
    first, second = (perform(("join_and_read", "hot", 0)) for _ in range(2))
    assert first["loaded_at"] == second["loaded_at"]

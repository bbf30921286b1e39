"""An application with a cached function, a near cache and a page of metrics.

STORE_DIR names the near cache's store. With IS_WARMED, the import makes one call, and with
IS_PATCHED it applies gevent's patches first.
"""

import os

if os.environ.get("IS_PATCHED"):
    __import__("gevent.monkey").monkey.patch_all()

import asyncio
import json
import sys

import prometheus_client as prometheus
from django.conf import settings
from django.core.cache import cache
from prometheus_client.multiprocess import MultiProcessCollector

import weft_mesh as weft
from weft_mesh.prometheus import Collector

STORE = "django.core.cache.backends.filebased.FileBasedCache"
settings.configure(
    CACHES={
        "default": {"BACKEND": "weft_mesh.django.NearCache", "LOCATION": "shared"},
        "shared": {"BACKEND": STORE, "LOCATION": os.environ["STORE_DIR"]},
    }
)
prometheus.REGISTRY.register(Collector())
numbers = weft.Cache("numbers")
loads = []


@numbers.cached
def square(number):
    loads.append(number)
    return number * number


def metrics():
    registry = prometheus.REGISTRY
    if "PROMETHEUS_MULTIPROC_DIR" in os.environ:
        registry = prometheus.CollectorRegistry()
        MultiProcessCollector(registry)
    return prometheus.generate_latest(registry).decode()


def perform(path):
    if path.startswith("/metrics"):
        return json.dumps({"pid": os.getpid(), "text": metrics()}).encode()
    assert weft.ready(60)
    square(3)
    cache.get("absent")
    return json.dumps({"pid": os.getpid(), "loads": len(loads)}).encode()


def wsgi(environ, start_response):
    body = perform(environ["PATH_INFO"])
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, _receive, send):
    body = await asyncio.to_thread(perform, scope["path"])
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})


# The tests start gunicorn with this name, whatever its kind of worker.
if "uvicorn" in " ".join(sys.argv):
    wsgi = asgi
if os.environ.get("IS_WARMED"):
    perform("/call")

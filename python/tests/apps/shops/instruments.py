"""Runs inside a shop's processes, and reports their counts to the test."""

import asyncio
import json
import logging.handlers
import runpy
import sys
from collections import Counter
from unittest import mock

import wrapt

import weft_mesh as weft

_COUNTS_PATH = "/counts"
# Longer than any test may run.
_NEVER_S = 3600
# A test fails at the first warning, so it needs only a few.
_WARNINGS_MAX = 100

_runs, _modules = Counter(), {}
_warnings = logging.handlers.BufferingHandler(_WARNINGS_MAX)
_warnings.setLevel(logging.WARNING)
logging.getLogger("weft_mesh").addHandler(_warnings)


def count_run():
    """Records that the calling function really runs."""
    caller = sys._getframe(1)
    _runs[caller.f_code.co_name] += 1
    _modules[caller.f_code.co_name] = caller.f_globals


@wrapt.decorator
def traced(function, _instance, args, kwargs):
    """Has the form of a tracing library's decorator."""
    logging.getLogger("trace").debug("calling %s", function.__name__)
    return function(*args, **kwargs)


def _has_weft():
    return "weft_mesh._native" in sys.modules


def _lift_time_limits():
    """Keeps the counts from depending on the speed of the machine."""
    if _has_weft():
        # Otherwise a slow worker could apply an invalidation after its next request.
        mock.patch("weft_mesh._delivery._SIBLINGS_WAIT_S", _NEVER_S).start()
        # Otherwise a slow run would repeat the probe of PostgreSQL's catalog.
        mock.patch("weft_mesh._orm.routines.CATALOG_AGE_MAX_S", _NEVER_S).start()


def _counts():
    """Waits until the process has joined, and returns its counts as JSON."""
    assert weft.ready(timeout=60)
    counts = Counter({f"{name}.runs": count for name, count in _runs.items()})
    for name, module in _modules.items() if _has_weft() else ():
        for outcome in ("hits", "misses", "bypasses"):
            counts[f"{name}.{outcome}"] = getattr(module[name].stats(), outcome)
            counts[f"cache.{outcome}"] = getattr(module["cache"].stats(), outcome)
    warnings = [record.getMessage() for record in _warnings.buffer]
    return json.dumps({"has_weft": _has_weft(), "counts": counts, "warnings": warnings})


def django_app():
    from django.core.wsgi import get_wsgi_application

    _lift_time_limits()
    app = get_wsgi_application()

    def serve(environ, start_response):
        if environ["PATH_INFO"] != _COUNTS_PATH:
            return app(environ, start_response)
        start_response("200 OK", [])
        return [_counts().encode()]

    return serve


def fastapi_app():
    from apps.fastapi_shop.main import app

    _lift_time_limits()
    turn = asyncio.Lock()

    async def serve(scope, receive, send):
        # A session closes after its response. Its ROLLBACK must precede the next request.
        async with turn:
            if scope["path"] != _COUNTS_PATH:
                return await app(scope, receive, send)
            await send({"type": "http.response.start", "status": 200})
            await send({"type": "http.response.body", "body": _counts().encode()})

    return serve


def run_job():
    """Runs a module as `python -m` does, and then prints the counts as the last line."""
    _lift_time_limits()
    runpy.run_module(sys.argv.pop(1), run_name="__main__")
    print(_counts())

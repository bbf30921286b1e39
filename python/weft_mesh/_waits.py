"""Runs one definition of each wait in threads, greenlets and asyncio tasks.

A wait is a generator that yields its pauses. It uses only the native clock, because freezegun and
similar libraries replace the functions of `time`.
"""

import os
import sys
import time
from collections.abc import Callable, Generator
from types import BuiltinFunctionType
from typing import TypeVar, cast

from . import _native
from ._native import Pending, monotonic

R = TypeVar("R")
# Yields the seconds to pause, and any operation on which a thread can block instead.
Wait = Generator[tuple[float, Pending | None], None, R]

# A pause is an eighth of the wait so far, within these limits. Event loops have no finer timers.
_PAUSE_MIN_S = 0.001
_PAUSE_MAX_S = 0.05


def until(is_over: Callable[[], bool], pending: Pending | None = None) -> Wait[None]:
    """Waits for a condition."""
    began_at = monotonic()
    while not is_over():
        yield min(max((monotonic() - began_at) / 8, _PAUSE_MIN_S), _PAUSE_MAX_S), pending


def until_time(moment: float) -> Wait[None]:
    """Waits for a time of the monotonic clock."""
    while (left := moment - monotonic()) > 0:
        yield min(left, _PAUSE_MAX_S), None


def finish(pending: Pending) -> Wait[str | None]:
    """Waits for an operation, and returns why it failed, if it did."""
    # A forked child inherits waiting greenlets, but not the thread that would end their wait.
    pid = os.getpid()
    yield from until(lambda: os.getpid() != pid or pending.poll(), pending)
    return pending.problem


def run(wait: Wait[R]) -> R:
    """Runs a wait in this greenlet or thread."""
    while True:
        try:
            seconds, pending = next(wait)
        except StopIteration as end:
            return cast(R, end.value)
        if sleep := _cooperative_sleep():
            sleep(seconds)
        elif pending:
            pending.wait(_PAUSE_MAX_S)
        else:
            _native.sleep(seconds)


async def run_async(wait: Wait[R]) -> R:
    """Runs a wait in this task."""
    import asyncio  # A synchronous worker saves several megabytes without it.

    while True:
        try:
            seconds, _ = next(wait)
        except StopIteration as end:
            return cast(R, end.value)
        if isinstance(time.monotonic, BuiltinFunctionType):
            # Tests often replace `asyncio.sleep`.
            await asyncio.tasks.sleep(seconds)
        else:
            # A frozen clock stops the event loop's timers.
            await asyncio.to_thread(_native.sleep, seconds)


def _cooperative_sleep() -> Callable[[float], object] | None:
    """Returns the function that lets other greenlets run, if the caller may have any."""
    if sys.is_finalizing():
        return None
    library = str(getattr(time.sleep, "__module__", "")).partition(".")[0]
    gevent = sys.modules.get("gevent")
    # Another thread may still be importing it.
    if gevent and hasattr(gevent, "sleep") and hasattr(gevent, "getcurrent"):
        current = gevent.getcurrent()
        # Signal handlers and destructors can run in the hub, which cannot wait for itself.
        if isinstance(current, gevent.hub.Hub):
            return None
        if library == "gevent" or isinstance(current.parent, gevent.hub.Hub):
            return cast(Callable[[float], object], gevent.sleep)
    return time.sleep if library == "eventlet" else None

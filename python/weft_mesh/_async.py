"""Imports asyncio on first use, which saves a synchronous worker several megabytes."""

from collections.abc import Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")


async def to_thread(function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Runs a blocking call in the event loop's default executor."""
    import asyncio

    return await asyncio.to_thread(function, *args, **kwargs)

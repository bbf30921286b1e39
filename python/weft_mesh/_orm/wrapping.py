"""Wraps the methods of another package's classes."""

import functools
from collections.abc import Callable
from typing import Any

Hook = Callable[..., Any]


def around(owner: type, *names: str) -> Callable[[Hook], Hook]:
    """Makes each method call the decorated function, with the original as its first argument."""

    def wrap(hook: Hook, original: Hook) -> Hook:
        return functools.wraps(original)(lambda *args, **kwargs: hook(original, *args, **kwargs))

    def install(hook: Hook) -> Hook:
        for name in names:
            setattr(owner, name, wrap(hook, getattr(owner, name)))
        return hook

    return install

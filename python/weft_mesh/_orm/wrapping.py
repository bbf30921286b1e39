"""Installs hooks in another package, unless `WEFT_ORM_HOOKS` is off."""

import functools
import types
from collections.abc import Callable
from typing import Any

from .. import _peer, _settings

Method = Callable[..., Any]

is_enabled = _settings.switch("WEFT_ORM_HOOKS")


def around(owner: type, *names: str) -> Callable[[Method], None]:
    """Replaces each method with the decorated function, which gets it as the keyword `original`."""

    def install(hook: Method) -> None:
        for name in names:
            if is_enabled and expect(hasattr(owner, name), f"{owner.__name__}.{name}"):
                # A closure that passed the original on would add a second call.
                method = types.FunctionType(hook.__code__, hook.__globals__)
                method.__kwdefaults__ = {"original": getattr(owner, name)}
                setattr(owner, name, functools.wraps(getattr(owner, name))(method))

    return install


def expect(is_present: bool, name: str) -> bool:
    """Turns caching off if the ORM lacks a part without which wrong values could be cached."""
    if is_enabled and not is_present:
        _peer.forbid_caching(
            f"this version of the ORM has no `{name}`, so its transactions cannot be tracked and "
            "nothing is cached; upgrade weft-mesh, or use an earlier version of the ORM"
        )
    return is_present


def require_hooks() -> None:
    """Raises an error for a call that would lose an invalidation without the hooks."""
    if not is_enabled:
        raise RuntimeError(
            "`invalidate_on_commit` and a NearCache over a database need the ORM's hooks; unset "
            "WEFT_ORM_HOOKS, or use a `changing` block or another store"
        )

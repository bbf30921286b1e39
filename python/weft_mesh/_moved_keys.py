"""The keys of a function whose wrapper inserts, removes or reorders positional arguments.

The default key matches the caller's arguments with the function's own parameters, so the key of
`user(42)` is `42:\\N` for `def user(session, id=None)`. Workers of 0.1.3 use these texts, and must
invalidate the same entries. A text depends on how many arguments are passed by position. Where no
invalidation by name could find that key, nothing is cached.
"""

from collections.abc import Sequence
from typing import Any

from ._keys import has_key_type
from ._signatures import Signature
from ._templates import Template

_REASON = "a decorator below `cached` {}; put that decorator above `cached`"
SUPPLIES = _REASON.format("supplies a parameter that a template names")
TAKES_OWN = _REASON.format("takes an argument of its own")


class MovedKeys:
    """Maps the arguments that `callers` pass to the parameters that the function has `declared`."""

    def __init__(self, callers: Signature, declared: Signature) -> None:
        self._callers, self._declared = callers, declared
        # The numbers of positional arguments with which a call had a key, highest first.
        self.counts = list(filter(self._had_key, range(len(callers.positional), -1, -1)))

    def is_needed(self) -> bool:
        """Returns whether arguments move, and still fill the function's own parameters."""
        is_moved = list(self._callers.parameters) != list(self._declared.parameters)
        return is_moved and len(self._callers.positional) in self.counts

    def fields(self, named: dict[str, Any], count: int) -> dict[str, Any]:
        """Returns the fields of the key for one of the `counts`."""
        values = self._callers.defaults | named
        for name in self._callers.parameters:
            if name not in values:
                raise TypeError(f"missing required argument: {name!r}")
        return dict(zip(self._names(count), map(values.get, self._callers.parameters), strict=True))

    def released(self, key: Template, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[str]:
        """Returns the key that these arguments give as the function's own parameters, if any."""
        named = dict(zip(self._declared.parameters, args, strict=False))
        others = self._declared.parameters.keys() - named.keys()
        if len(args) > len(named) or not others.issuperset(kwargs):
            return []
        try:
            return [key.native.format(named | kwargs)[0]]
        except TypeError:
            return []

    def _names(self, count: int) -> list[str]:
        return self._declared.positional[:count] + list(self._callers.parameters)[count:]

    def _had_key(self, count: int) -> bool:
        names, defaults = set(self._names(count)), self._declared.defaults
        unfilled = self._declared.parameters.keys() - names
        return (
            len(names) == len(self._callers.parameters)
            and names.issubset(self._declared.parameters)
            and all(name in defaults and has_key_type(defaults[name]) for name in unfilled)
        )


def had_other_texts(
    templates: list[Template], signatures: list[Signature], args: Any, kwargs: dict[str, Any]
) -> bool:
    """Returns whether the function's own signature fills a field with an argument of the wrapper.

    A program could invalidate by that argument, unless it is an object such as a request, which has
    no key text. `signatures` are the function's and the callers'.
    """
    namings = (it.defaults | kwargs | it.by_position(args) for it in signatures)
    try:
        old, new = ([it.native.format(named) for it in templates] for named in namings)
    except (AttributeError, TypeError):
        return False
    return old != new


def obstacle(
    key: object, tags: Sequence[str], callers: Signature, declared: Signature
) -> str | None:
    """Returns why no call can be cached, if so, although the templates fit the function itself."""
    texts = [key, *tags] if isinstance(key, str) else tags
    ours, theirs = callers.positional, declared.positional
    is_reordered = [it for it in ours if it in theirs] != [it for it in theirs if it in ours]
    if not callers.is_wrapped or callable(key) or not _fits(texts, declared):
        return None
    if not _fits(texts, callers):
        return SUPPLIES
    # The key lost the last argument, unless callers could omit that.
    if key is None and len(ours) > len(theirs) and declared.defaults.keys() >= {*theirs[-1:]}:
        return TAKES_OWN
    return _REASON.format("reorders its arguments") if key is not None and is_reordered else None


def _fits(texts: Sequence[str], signature: Signature) -> bool:
    try:
        for text in texts:
            Template("key", text, signature)
    except (TypeError, ValueError):
        return False
    return True

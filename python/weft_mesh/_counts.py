"""Counts the outcome of each call, and the reason for each result that was not stored."""

import os
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from . import _native

Outcome = Literal["hits", "misses", "bypasses", "fills"]
# The troubleshooting page explains each of these.
Reason = Literal[
    "off",
    "joining",
    "arguments",
    "transaction",
    "snapshot",
    "invalidated",
    "error",
    "value",
    "absent",
    "deadline",
    "has_key",
    "replica",
]

# Like their caches, these last as long as the process.
_all: list["Counts"] = []


@dataclass(frozen=True)
class FunctionStats:
    """The calls of a function in this process. Each is a hit, a miss or a bypass."""

    #: Calls that returned a stored result, or shared that of a concurrent call.
    hits: int = 0
    #: Calls that found no result.
    misses: int = 0
    #: Calls that were not allowed to use the cache.
    bypasses: int = 0
    #: Results that were stored.
    fills: int = 0
    #: The other results of misses and bypasses, by reason.
    not_stored: Mapping[str, int] = field(default_factory=dict, hash=False)


@dataclass(frozen=True)
class Stats:
    """The size and activity of a cache in this process. See also `FunctionStats`."""

    entries: int = 0
    hits: int = 0
    misses: int = 0
    fills: int = 0
    #: Results that were not stored because an invalidation overtook their load.
    fills_refused: int = 0
    #: Entries that were removed by key.
    invalidated: int = 0
    evictions: int = 0
    #: Entries that expired, or were removed by tag or by `clear`.
    expired: int = 0
    bypasses: int = 0
    not_stored: Mapping[str, int] = field(default_factory=dict, hash=False)


class Counts(_native.Hits):
    """The counters of one function, or of a cache's own methods. The base class has native hits."""

    def __init__(self) -> None:
        # The GIL makes an increment in these atomic.
        self.outcomes = defaultdict[Outcome, int](int)
        self.reasons = defaultdict[Reason, int](int)
        _all.append(self)

    def add(self, outcome: Outcome, reason: Reason | None = None) -> None:
        """Counts a call or a fill. With a reason, the call's result was not stored."""
        self.outcomes[outcome] += 1
        if reason:
            self.reasons[reason] += 1


def total(parts: Iterable[Counts]) -> dict[str, Any]:
    """Returns the fields of `FunctionStats` for the sum of some counters."""
    outcomes, reasons = defaultdict[str, int](int), defaultdict[str, int](int)
    for part in parts:
        outcomes["hits"] += part.count()
        for outcome, count in part.outcomes.copy().items():
            outcomes[outcome] += count
        for reason, count in part.reasons.copy().items():
            reasons[reason] += count
    return {**outcomes, "not_stored": dict(reasons)}


def reset() -> None:
    """Sets every counter to zero."""
    for counts in _all:
        counts.reset()
        counts.outcomes.clear()
        counts.reasons.clear()


os.register_at_fork(after_in_child=reset)

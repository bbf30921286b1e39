"""Learns which cached functions call others, to check the order of their invalidations.

An outer function that is invalidated first can be reloaded from the old inner result. A transaction
has all its changes at its end, and repeats such a change. Separate calls can only be reported.
"""

import functools
import logging
import weakref
from collections.abc import Iterable, Iterator, Sequence
from typing import TypeVar

from . import _native, _references
from ._templates import Template

T = TypeVar("T")

# Invalidations with a longer gap are unrelated. One can wait 4 s for other processes.
SERIES_GAP_S = 5.0
# Each round corrects one level of nesting. A recursive function would never run out of them.
_ROUNDS_MAX = 4
# The prefixes by which one cache distinguishes the loaders of `get_or_load`.
_PREFIXES_MAX = 64

# The time of each producer's latest invalidation, for `SERIES_GAP_S`.
_recent: dict["Producer", float] = {}
# Those that no inner producer has preceded, and any inner one that has followed.
_early: dict["Producer", "Producer | None"] = {}


class Producer:
    """A cached function, or the loaders of a cache's keys that have one prefix."""

    is_reported = False
    # The function and its class, until their code has been searched.
    roots: tuple[object, ...] = ()

    def __init__(self, name: str) -> None:
        self.name = name
        # Unlike a weak set, this can be listed while another thread adds to it.
        self.callees: weakref.WeakKeyDictionary[Producer, None] = weakref.WeakKeyDictionary()

    def sources(self) -> set["Producer"]:
        """Returns those that it calls, directly or not."""
        pending, found = [self], set[Producer]()
        for producer in pending:
            # A process that only writes never sees the calls.
            roots = producer.roots
            for value in _references.reachable(*roots) if roots else ():
                if issubclass(type(value), _native.Function):
                    producer.callees[vars(value)["_producer"]] = None
            producer.roots = ()
            new = {it for key in producer.callees.keyrefs() if (it := key())} - found
            found |= new
            pending += new
        return found


class Producers:
    """The producers of one cache."""

    def __init__(self, cache: str) -> None:
        self._cache = cache
        self._functions = weakref.WeakKeyDictionary[Producer, tuple[Template, Sequence[Template]]]()
        self._loaders: dict[str, Producer] = {}

    def add(self, name: str, function: object, key: Template, tags: Sequence[Template]) -> Producer:
        """Returns a new producer, which lasts as long as the caller keeps it."""
        producer = Producer(name)
        producer.roots, self._functions[producer] = (function,), (key, tags)
        return producer

    def loader(self, key: str) -> Producer:
        """Returns the producer for a key of `get_or_load`."""
        prefix = self._prefix(key)
        if prefix not in self._loaders:
            self._loaders.setdefault(prefix, Producer(f"a key {prefix}* of {self._cache!r}"))
        return self._loaders[prefix]

    def of_key(self, key: str) -> set[Producer]:
        """Returns those that probably have the key. A template with literal text is preferred."""
        fitting = [(it, template) for it, template, _ in self._listed() if template.fits(key)]
        specific = {it for it, template in fitting if "".join(template.shape).strip(":")}
        loader = self._loaders.get(self._prefix(key))
        return specific or {it for it, _ in fitting} | ({loader} if loader else set())

    def of_tag(self, tag: str | None) -> set[Producer]:
        """Returns those whose entries may have the tag, or all of them for None."""
        found = set(self._loaders.values())
        for producer, _, templates in self._listed():
            if tag is None or any(template.fits(tag) for template in templates):
                found.add(producer)
        return found

    def _listed(self) -> list[tuple[Producer, Template, Sequence[Template]]]:
        return [(it, *self._functions[it]) for key in self._functions.keyrefs() if (it := key())]

    def _prefix(self, key: str) -> str:
        prefix = key[: key.find(":") + 1]
        has_room = prefix in self._loaders or len(self._loaders) < _PREFIXES_MAX
        return prefix if has_room and prefix[:-1].isidentifier() else ""


def repeats(steps: list[tuple[T, set[Producer]]]) -> Iterator[T]:
    """Yields the steps to take again, so that each also follows those of its sources."""
    sources = functools.cache(Producer.sources)
    for _ in range(_ROUNDS_MAX):
        early, later = [], set[Producer]()
        for step, producers in reversed(steps):
            if later and any(sources(it) & later for it in producers):
                early.append((step, producers))
            later |= producers
        steps = early[::-1]
        yield from (step for step, _ in steps)


def record(steps: Iterable[set[Producer]]) -> None:
    """Records the producers of invalidations that nothing will repeat."""
    report()
    now, previous = _native.monotonic(), None
    for producers in steps:
        if producers == previous:
            continue
        for outer in _early.copy().keys() - producers:
            if inner := outer.sources() & producers:
                _early[outer], _recent[outer] = inner.pop(), now
        for it in producers:
            if it in _early or ((inner := it.sources()) and inner.isdisjoint(_recent)):
                _early[it] = None
        _recent.update(dict.fromkeys(previous := producers, now))


def report(*, is_final: bool = False) -> None:
    """Warns of each series that has ended with an inner producer, after its outer one."""
    for outer, time in _recent.copy().items():
        if is_final or _native.monotonic() - time >= SERIES_GAP_S:
            _recent.pop(outer, None)
            if (inner := _early.pop(outer, None)) and not outer.is_reported:
                outer.is_reported = True
                logging.getLogger("weft_mesh").warning(
                    "%s was invalidated before %s, which it reads, and may have been reloaded from "
                    "the old result; invalidate the inner one first",
                    outer.name,
                    inner.name,
                )

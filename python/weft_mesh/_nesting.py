"""Learns which cached functions call others, to report invalidations in the wrong order.

An outer function that is invalidated first can be reloaded from the old inner result. A transaction
has all its changes at its end, and publishes them in rounds. Separate calls can only be reported.
"""

import logging
import weakref
from collections.abc import Iterable, Sequence

from . import _native, _references
from ._templates import Template

# Invalidations with a longer gap are unrelated. One can wait 4 s for other processes.
SERIES_GAP_S = 5.0
# Beyond this number, the oldest series ends early.
_SERIES_MAX = 128
# The outer producers that one series checks.
_EARLY_MAX = 32
# The prefixes by which one cache distinguishes the loaders of `get_or_load`.
_PREFIXES_MAX = 64

# The open series, with the least recently extended first.
_series: dict[int, "_Series"] = {}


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
            name = f"an entry of {self._cache!r}" + (prefix and f" with the prefix {prefix!r}")
            self._loaders.setdefault(prefix, Producer(name))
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


class _Series:
    """Invalidations that follow each other closely."""

    def __init__(self) -> None:
        self.time, self.seen = 0.0, weakref.WeakSet[Producer]()
        # The producers that no inner one has preceded, and any inner one that has followed.
        self.early: dict[Producer, Producer | None] = {}

    def add(self, producers: set[Producer]) -> None:
        for outer in self.early.copy().keys() - producers:
            if inner := outer.sources() & producers:
                self.early[outer] = inner.pop()
        for it in producers:
            is_first = (inner := it.sources()) and not any(map(self.seen.__contains__, inner))
            if it in self.early or (is_first and len(self.early) < _EARLY_MAX):
                self.early[it] = None
        self.seen.update(producers)


def record(text: str, producers: set[Producer]) -> None:
    """Records the invalidation of a key or tag that no transaction will repeat."""
    report()
    for name in _series_of(text) if producers else ():
        series = _series.pop(name, None) or _Series()
        series.time, _series[name] = _native.monotonic(), series
        series.add(producers)


def settle(targets: Iterable[tuple[str, set[Producer]]]) -> None:
    """Records the invalidations at the end of a transaction, whose order does not matter."""
    for text, producers in targets if _series else ():
        for series in filter(None, map(_series.get, _series_of(text))):
            series.early.update(dict.fromkeys(producers.intersection(series.early)))


def report(*, is_final: bool = False) -> None:
    """Warns of each series that has ended with an inner producer, after its outer one."""
    for name in list(_series):
        if not (series := _series.get(name)):
            continue
        has_ended = is_final or _native.monotonic() - series.time >= SERIES_GAP_S
        if not has_ended and len(_series) < _SERIES_MAX:
            return
        _series.pop(name, None)
        for outer, inner in series.early.copy().items():
            if inner and not outer.is_reported:
                outer.is_reported = True
                logging.getLogger("weft_mesh").warning(
                    "%s was invalidated before %s, which it reads, and may have been reloaded from "
                    "the old result; invalidate the inner one first",
                    outer.name,
                    inner.name,
                )


def _series_of(text: str) -> tuple[int, int]:
    """Returns the series of the whole process, and that of the text's digits or last part.

    The second keeps the invalidations of other rows from concealing a wrong order.
    """
    return 0, hash("".join(filter(str.isdigit, text)) or text.rpartition(":")[2])

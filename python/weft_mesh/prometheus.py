"""Reports the counts of every cache and function to Prometheus, summed over a host's workers.

    from prometheus_client import REGISTRY
    from weft_mesh.prometheus import Collector

    REGISTRY.register(Collector())

Each worker must import this module at its start. From its first use of a cache, a thread adds its
counts to files in the format of prometheus_client's multiprocess mode, once a second and at exit.
"""

import _thread
import contextlib
import fcntl
import os
import signal
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from . import _counts, _native, _peer, _project, _rendezvous
from ._table import tables, warn_once

try:
    from prometheus_client import Metric, registry
    from prometheus_client.mmap_dict import MmapedDict, mmap_key
    from prometheus_client.multiprocess import MultiProcessCollector
except ImportError as error:
    raise ImportError(f"{__name__} needs an extra: pip install 'weft-mesh[prometheus]'") from error

__all__ = ["Collector"]

_VARIABLE = "PROMETHEUS_MULTIPROC_DIR"
_INTERVAL_S = 1.0
# Workers share the files, so recycling adds none. A write takes the first that is not in use.
_FILES_MAX = 16
_HELP = {
    "hits": "Calls that returned a stored result.",
    "misses": "Calls that found no result.",
    "bypasses": "Calls that were not allowed to use the cache.",
    "fills": "Results that were stored.",
    "not_stored": "Results that were not stored, by reason.",
}
# A key of `_HELP`, and the values of the labels.
_Series = tuple[str, ...]
# By process ID, because a forked child inherits no thread.
_writers: dict[int, "_Writer"] = {}


class Collector(registry.Collector):
    """Collects the counts of the application's processes on this host, including those that ended.

    The counters are `weft_python_hits_total` and its siblings for `misses`, `bypasses`, `fills` and
    `not_stored`, with the labels `cache`, `function` and `reason`.

    With PROMETHEUS_MULTIPROC_DIR it is empty, because `MultiProcessCollector` then has the counts.
    """

    def __init__(self) -> None:
        self._project = _project.of_caller()

    def describe(self) -> Iterable[Metric]:
        return [Metric(f"weft_python_{name}", text, "counter") for name, text in _HELP.items()]

    def collect(self) -> Iterable[Metric]:
        if os.environ.get(_VARIABLE):
            return []
        # This worker may have yet to create a cache.
        directory = _directory_of((*_peer._app.projects, self._project)[0])
        return list(MultiProcessCollector.merge(map(str, directory.glob("counter_*.db"))))  # type: ignore[no-untyped-call]


class _Writer:
    """Adds one process's counts to the files."""

    def __init__(self) -> None:
        self._written = dict[_Series, int]()
        # These are signals to and from the thread. No cached call waits for them.
        self._stop, self._end = (_unpatched("allocate_lock")() for _ in range(2))
        self._stop.acquire()

    def start(self) -> None:
        self._end.acquire()
        try:
            _unpatched("start_new_thread")(self._run, ())
        except RuntimeError:
            # The interpreter is exiting.
            self._end.release()

    def finish(self) -> None:
        with contextlib.suppress(RuntimeError):
            self._stop.release()
        if self._end.acquire(timeout=_INTERVAL_S):
            self._write()
            self._end.release()

    def _run(self) -> None:
        # Python's handlers then run on time in the main thread.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        while not self._stop.acquire(timeout=_INTERVAL_S):
            self._write()
        self._end.release()

    def _write(self) -> None:
        if not any((changed := dict(set(_samples()) - self._written.items())).values()):
            return
        try:
            with _unused_file() as file:
                for series, count in changed.items():
                    key, increase = _key(*series), count - self._written.get(series, 0)
                    file.write_value(key, file.read_value(key)[0] + increase, 0.0)
                    self._written[series] = count
        except Exception as error:  # noqa: BLE001
            warn_once(f"cannot write the counts for Prometheus, and will try again: {error}")


def _unpatched(name: str) -> Any:
    """Under gevent, a thread would be a greenlet, which survives a fork."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original("_thread", name) if monkey else getattr(_thread, name)


def _samples() -> Iterator[tuple[_Series, int]]:
    """Includes zeros, so that `rate` sees a counter's first increase."""
    for table in tables.copy().values():
        for function, counts in {"": table.counts, **table.functions}.items():
            totals = _counts.total([counts])
            for reason, count in totals["not_stored"].items():
                yield ("not_stored", table.name, function, reason), count
            for name in _HELP.keys() - {"not_stored"}:
                yield (name, table.name, function), totals.get(name, 0)


def _key(name: str, *values: str) -> str:
    metric, labels = f"weft_python_{name}", ["cache", "function", "reason"][: len(values)]
    return mmap_key(metric, f"{metric}_total", labels, list(values), _HELP[name])


def _directory_of(project: Path) -> Path:
    """Returns a sibling of the mesh's directory, whose own age tells when the mesh began."""
    mesh = _rendezvous.directory_of(_peer.current_settings(), project)
    for path in (mesh.parent, directory := mesh.with_suffix(".metrics")):
        _rendezvous._make_private(path)
    return directory


@contextlib.contextmanager
def _unused_file() -> Iterator[Any]:
    """Opens a file to which no other process is writing, without waiting."""
    directory = Path(os.environ.get(_VARIABLE) or _directory_of(_peer._app.projects[0]))
    for number in range(_FILES_MAX):
        with (path := directory / f"counter_weft-{number}.db").open("ab") as claim:
            try:
                fcntl.flock(claim, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            try:
                with contextlib.closing(MmapedDict(str(path))) as file:  # type: ignore[no-untyped-call]
                    yield file
                return
            finally:
                # A child that is forked during the write would otherwise keep the lock.
                fcntl.flock(claim, fcntl.LOCK_UN)
    raise OSError(f"every file in {directory} is in use")


def _start() -> None:
    if (pid := os.getpid()) not in _writers and _writers.setdefault(pid, new := _Writer()) is new:
        new.start()


def _finish() -> None:
    """Writes the last counts before `close` resets them, which an exit does not."""
    _writers.setdefault(os.getpid(), _Writer()).finish()
    if not _peer.is_exiting():
        _writers.pop(os.getpid(), None)


_peer._app.on_use, _peer._app.on_close = _start, _finish
# A process that already caches may have only hits from now on.
if _native.running_peer():
    _start()

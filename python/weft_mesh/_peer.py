"""The lifecycle of this process's peer: its start on first use, its waits and its exit.

Nothing here takes a lock, so destructors, signal handlers and forks cannot deadlock it.
"""

import atexit
import gc
import logging
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from . import _counts, _delivery, _native, _project, _rendezvous, _settings, _splits, _waits
from ._delivery import PeerState as PeerState
from ._native import Guard, MeshError, Peer, monotonic
from ._settings import Duration
from ._waits import Wait

logger = logging.getLogger("weft_mesh")

# Long enough for a host that has crashed to be declared down.
_TIMEOUT_DEFAULT_S = 15.0
# The interval between attempts to start a peer.
_RETRY_INTERVAL_S = 5.0
# How long an exit waits for the destructors of a garbage collection in another thread.
_COLLECTION_WAIT_S = 3.0
_TURNED_OFF = "caching is turned off by WEFT_CACHING or `configure`"


@dataclass(frozen=True)
class Status:
    """The state of this process's peer."""

    #: Why the process is not caching, or None if it is.
    problem: str | None
    #: Its name in `weft top`, and its UDP address. Both are empty if it has not started.
    name: str = ""
    address: str = ""
    #: The names of the live peers, including this one.
    members: list[str] = field(default_factory=list)
    #: It has applied every invalidation that is older than this many seconds, if known.
    horizon_age: float | None = None
    #: Current warnings, such as that the application has processes in another mesh.
    warnings: list[str] = field(default_factory=list)


@dataclass
class _Application:
    """The state that a forked child inherits. Process IDs mark the parts that are the parent's."""

    arguments: dict[str, object] = field(default_factory=dict)
    # The first project selects the mesh.
    projects: list[Path] = field(default_factory=list)
    aliases: dict[Path, list[Path]] = field(default_factory=dict)
    # For each project, the module and name of its caches, which are the same in a copy of it.
    caches: dict[Path, set[str]] = field(default_factory=dict)
    # Whether a library joined before any cache existed. The first cache then replaces the project.
    is_project_guessed: bool = False
    is_caching: bool = True
    # Why caching would be unsafe, whatever the settings say.
    obstacle: str | None = None
    # The process that is in `close`, and its peer.
    closing: tuple[int, Peer] | None = None
    # The process, time and cause of the last failure to start.
    failure: tuple[int, float, str] = (0, 0.0, "")
    hooked_pid: int = 0
    exiting_pid: int = 0
    # Set by `weft_mesh.prometheus`. Each miss or bypass is a use.
    on_use: Callable[[], None] = lambda: None
    on_close: Callable[[], None] = lambda: None


_app = _Application()


def configure(
    *,
    cluster: str | None = None,
    seed: str | Iterable[str] | None = None,
    key_file: str | os.PathLike[str] | None = None,
    bind: str | None = None,
    advertise: str | None = None,
    horizon: str | None = None,
    runtime_dir: str | os.PathLike[str] | None = None,
    caching: bool | None = None,
) -> None:
    """Sets the mesh's settings, which override variables such as `WEFT_SEED`.

    Call it before the first use of a cache. Each call replaces the previous one.

    `caching=False` empties this process's caches and makes every function run, but invalidations
    still reach other processes. A call with only `caching` keeps the other settings, and is allowed
    at any time.

    Raises TypeError or ValueError for an unusable setting, and RuntimeError if this process is
    already in a mesh with other settings.
    """
    given = {
        "cluster": cluster,
        "seed": list(seed) if isinstance(seed, Iterator) else seed,
        "key_file": key_file,
        "bind": bind,
        "advertise": advertise,
        "horizon": horizon,
        "runtime_dir": runtime_dir,
    }
    arguments: dict[str, object] = {name: it for name, it in given.items() if it is not None}
    if caching is not None:
        arguments = (arguments or _app.arguments) | {"caching": caching}
    settings = _settings.read(arguments)
    if _native.running_peer() and settings != current_settings():
        raise RuntimeError(
            "this process has already joined a mesh with other settings; call `configure` before "
            "the first use of a cache, or call `close` first"
        )
    # A server may change its working directory before its workers start.
    for name in arguments.keys() & {"key_file", "runtime_dir"}:
        arguments[name] = getattr(settings, name)
    _app.arguments, _app.failure = arguments, (0, 0.0, "")
    _apply_switch()


def ready(timeout: Duration = _TIMEOUT_DEFAULT_S) -> bool:
    """Joins the mesh, and waits until this process caches. Returns False if it does not in time.

    Calling this is optional: until then, decorated functions run without caching. Joining is
    normally brief, but a suspended process can add up to 5 s. While caching is turned off, there is
    nothing to wait for, and it returns True.
    """
    return _waits.run(_ready(timeout))


async def ready_async(timeout: Duration = _TIMEOUT_DEFAULT_S) -> bool:
    """Like `ready`, without blocking the event loop."""
    return await _waits.run_async(_ready(timeout))


def flush(timeout: Duration = _TIMEOUT_DEFAULT_S) -> None:
    """Waits until every live process has applied this one's invalidations.

    Raises MeshError, which names the missing processes, if they do not in time. The invalidations
    still reach them when they respond. A new runtime directory adds up to 1.5 s to the timeout.
    """
    _waits.run(_flush(timeout))


async def flush_async(timeout: Duration = _TIMEOUT_DEFAULT_S) -> None:
    """Like `flush`, without blocking the event loop."""
    await _waits.run_async(_flush(timeout))


def status() -> Status:
    """Joins the mesh if necessary, and returns the state of this process's peer."""
    is_caching, cause = _apply_switch(), _app.obstacle or _TURNED_OFF
    peer = start() if is_caching else _native.running_peer() or cause
    if not isinstance(peer, Peer):
        return Status(peer)
    _waits.run(_waits.finish(peer.refresh()))
    fields = peer.status()
    fields["warnings"] += [warning for _, warning in peer.state.detector.warnings(peer)]
    fields["warnings"] += _several_projects(peer)
    return Status(peer.problem if is_caching else cause, **fields)


def close() -> None:
    """Leaves the mesh and empties the caches, within three seconds. A later use joins again.

    This happens by itself at exit. Call it in a process that must fork without threads.
    """
    _app.on_close()
    if not is_exiting():
        _counts.reset()
    if not (peer := _native.running_peer()):
        _waits.run(_closed())
        return
    pid, peer.state.is_closed = os.getpid(), True
    # At exit, keeping the GIL stops other threads from starting more work.
    if not is_exiting():
        _app.closing = (pid, peer)
        _waits.run(_closed())
    if pid == os.getpid() and not peer.leave() and peer.state.has_unconfirmed:
        logger.error(
            "exiting with invalidations that no other process has confirmed; other caches may "
            "keep old values until they expire"
        )


def add_project(project: Path, cache: str | None = None) -> None:
    """Records where a cache was created, and reports bad variables before the first request."""
    settings = current_settings()
    is_guessed, _app.is_project_guessed = _app.is_project_guessed, False
    is_new = project not in _app.projects
    caches = _app.caches.setdefault(project, set())
    if cache and cache not in caches:
        caches.add(cache)
    elif not (is_new or is_guessed):
        return
    if is_new:
        _app.aliases[project] = _project.aliases(project)
    _app.projects = [project] if is_guessed else list(dict.fromkeys([*_app.projects, project]))
    if peer := _native.running_peer():
        if is_guessed and is_new and not (settings.cluster or settings.is_networked):
            close()
            start()
        else:
            _announce(peer, is_new=is_new or is_guessed)


def may_cache() -> bool:
    """Returns False while caching is turned off, or the process is exiting."""
    _app.on_use()
    return _apply_switch() and not is_exiting()


def forbid_caching(cause: str) -> None:
    """Turns caching off for the rest of the process. Invalidations are still published."""
    _app.obstacle = cause
    logger.warning("%s", cause)
    _apply_switch()


def is_exiting() -> bool:
    """Returns whether this process has left the mesh for good."""
    return _app.exiting_pid != 0 and _app.exiting_pid == os.getpid()


def start() -> Peer | str:
    """Returns this process's peer, or why it cannot start. Raises an error for bad settings."""
    if peer := _native.running_peer():
        return peer
    _apply_switch()
    _waits.run(_closed())
    pid, failed_at, cause = _app.failure
    if pid == os.getpid() and monotonic() < failed_at + _RETRY_INTERVAL_S:
        return cause
    settings = current_settings()
    if not _app.projects:
        add_project(_project.of_caller())
        _app.is_project_guessed = not _project.is_caller_application()
    project = _app.projects[0]
    try:
        plan = _rendezvous.plan(settings, project)
        state = PeerState(plan.settled_at, _splits.Detector(settings, plan, project))
        peer = _native.start_peer(plan, state)
    except MeshError as error:
        _app.failure = (os.getpid(), monotonic(), str(error))
        if (pid, cause) != (os.getpid(), str(error)):
            logger.error("cannot join the mesh, so nothing is cached: %s", error)
        return str(error)
    _app.failure = (0, 0.0, "")
    _register_exit_hooks()
    _announce(peer, is_new=True)
    if plan.source_warning and plan.has_saved_sources:
        logger.warning("%s", plan.source_warning)
    if not settings.is_networked:
        logger.info(
            "the caches of %s are coherent on this host only; set WEFT_SEED and WEFT_KEY_FILE if "
            "it runs on several hosts or containers",
            settings.cluster or project,
        )
    return peer


def hand_over(peer: Peer, guard: Guard | None = None) -> None:
    """Waits until another process has this one's invalidations, so that no exit can lose them.

    With a guard, it waits for that intent and all earlier ones instead.
    """
    _waits.run(_hand_over(peer, guard))


async def hand_over_async(peer: Peer, guard: Guard | None = None) -> None:
    """Like `hand_over`, without blocking the event loop."""
    await _waits.run_async(_hand_over(peer, guard))


def _hand_over(peer: Peer, guard: Guard | None) -> Wait[None]:
    yield from _delivery.hand_over(peer, guard)
    yield from _closed()
    if is_exiting() and not guard:
        close()


def _ready(timeout: Duration) -> Wait[bool]:
    deadline = _deadline(timeout)
    if not _apply_switch():
        return True
    peer = start()
    return isinstance(peer, Peer) and (yield from _delivery.join(peer, deadline))


def _flush(timeout: Duration) -> Wait[None]:
    deadline = _deadline(timeout)
    yield from _closed()
    if peer := _native.running_peer():
        yield from _delivery.flush(peer, deadline)
    elif _app.failure[0] == os.getpid():
        raise MeshError(f"this process is not in the mesh: {_app.failure[2]}")


def _deadline(timeout: Duration) -> float:
    return monotonic() + _settings.duration("timeout", timeout)


def current_settings() -> _settings.Settings:
    """Returns the settings with which a new peer would start."""
    return _settings.read(_app.arguments)


def _apply_switch() -> bool:
    """Returns whether caching is on. Leaving empties the caches, so a hit need not check it."""
    is_caching = _settings.is_caching(_app.arguments) and not _app.obstacle
    was_caching, _app.is_caching = _app.is_caching, is_caching
    if was_caching and not is_caching:
        close()
    return is_caching


def _closed() -> Wait[None]:
    """Waits until a peer that is being closed has stopped."""
    if closing := _app.closing:
        pid, peer = closing
        yield from _waits.until(lambda: pid != os.getpid() or peer.poll_leave())
        if _app.closing is closing:
            _app.closing = None


def _announce(peer: Peer, *, is_new: bool) -> None:
    """Lists this process's projects and caches for the host's other meshes."""
    projects = [] if _app.is_project_guessed else _app.projects
    # Unrelated applications can use the cache of one installed library.
    own = [it for at, it in enumerate(projects) if at == 0 or not _project.is_installed(it)]
    paths = [path for it in own for path in (it, *_app.aliases[it])]
    caches = [cache for it in own for cache in sorted(_app.caches[it])]
    peer.describe(peer.state.detector.entry(paths, caches))
    for warning in _several_projects(peer) if is_new else ():
        logger.warning("%s", warning)


def _several_projects(peer: Peer) -> Iterator[str]:
    settings = peer.state.detector.settings
    if len(_app.projects) > 1 and not (settings.cluster or settings.is_networked):
        yield (
            f"caches were created in several projects ({', '.join(map(str, _app.projects))}), and "
            "this process shares invalidations only with those that began with the first; set "
            "WEFT_CLUSTER to name the application"
        )


def _register_exit_hooks() -> None:
    """Makes the workers that end with `os._exit` leave too, so that they do not look crashed."""
    if _app.hooked_pid == os.getpid():
        return
    _app.hooked_pid = os.getpid()
    # Billiard is Celery's fork of multiprocessing.
    for name in ("multiprocessing.util", "billiard.util"):
        finalize: Callable[..., Any] | None = getattr(sys.modules.get(name), "Finalize", None)
        if finalize:
            finalize(None, _exit, exitpriority=-100)
    if signals := sys.modules.get("celery.signals"):
        signals.worker_process_shutdown.connect(_exit)


@atexit.register
def _exit(**_: object) -> None:
    _app.exiting_pid = os.getpid()
    close()


@atexit.register
def _end_collections() -> None:
    """Keeps the exit from ending a daemon thread in a collection that a native call has started.

    That would abort the process. From Python 3.12, only Python code starts collections.
    """
    if sys.version_info < (3, 12):
        gc.set_threshold(0)
        deadline = monotonic() + _COLLECTION_WAIT_S
        while not _collect() and monotonic() < deadline:
            _native.sleep(0.001)


def _collect() -> bool:
    """Collects the youngest objects, or returns False if another thread is collecting."""
    before = gc.get_stats()[0]
    gc.collect(0)
    return gc.get_stats()[0] != before

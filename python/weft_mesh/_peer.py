"""The lifecycle of this process's peer: its start on first use, its waits and its exit.

Nothing here takes a lock, so destructors, signal handlers and forks cannot deadlock it.
"""

import atexit
import logging
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import _native, _project, _rendezvous, _settings
from ._async import to_thread
from ._native import MeshError, Peer
from ._settings import Duration

if TYPE_CHECKING:
    from ._flights import Flights

logger = logging.getLogger("weft_mesh")

# How long an invalidation waits for a new peer to join, counted from its start.
_JOIN_WAIT_S = 3.0
# How long an invalidation then waits until one other process has it.
_HANDOVER_WAIT_S = 1.0
# Long enough for a host that has crashed to be declared down.
_TIMEOUT_DEFAULT_S = 15.0
# Waits run in slices, between which signals are handled and members that are gone are excused.
_SLICE_MIN_S = 0.005
_SLICE_MAX_S = 0.25
_JOIN_POLL_S = 0.002
# The interval between attempts to start a peer, and between warnings about invalidations.
_RETRY_INTERVAL_S = 5.0


@dataclass(frozen=True)
class Status:
    """The state of this process's peer."""

    #: Why the process is not caching, or None if it is.
    problem: str | None
    #: Its name in `weft top`, and its UDP address. Both are empty if it could not start.
    name: str = ""
    address: str = ""
    #: The names of the live peers, including this one.
    members: list[str] = field(default_factory=list)
    #: It has applied every invalidation that is older than this many seconds, if known.
    horizon_age: float | None = None
    warnings: list[str] = field(default_factory=list)


@dataclass
class PeerState:
    """The state of one peer. A forked child starts with a new one."""

    # The monotonic time until which `flush` waits. See `Plan.settled_at`.
    settled_at: float
    started_at: float = field(default_factory=time.monotonic)
    # The loads in flight of each cache that has a table in this peer.
    flights: dict[_native.Store, "Flights"] = field(default_factory=dict)
    has_unconfirmed: bool = False
    warned_at: float | None = None


@dataclass
class _Application:
    """The state that a forked child inherits. Process IDs mark the parts that are the parent's."""

    arguments: dict[str, object] = field(default_factory=dict)
    projects: list[Path] = field(default_factory=list)
    # The process, time and cause of the last failure to start.
    failure: tuple[int, float, str] = (0, 0.0, "")
    hooked_pid: int = 0
    exiting_pid: int = 0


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
) -> None:
    """Sets the mesh's settings, which override variables such as `WEFT_SEED`.

    Call it before the first use of a cache. Each call replaces the previous one.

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
    settings = _settings.read(arguments)
    if _native.running_peer() and settings != _settings.read(_app.arguments):
        raise RuntimeError(
            "this process has already joined a mesh with other settings; call `configure` before "
            "the first use of a cache, or call `close` first"
        )
    # A server may change its working directory before its workers start.
    for name in arguments.keys() & {"key_file", "runtime_dir"}:
        arguments[name] = getattr(settings, name)
    _app.arguments, _app.failure = arguments, (0, 0.0, "")


def ready(timeout: Duration = _TIMEOUT_DEFAULT_S) -> bool:
    """Joins the mesh, and waits until this process caches. Returns False if it does not in time.

    Calling this is optional: until then, decorated functions run without caching.
    """
    deadline = _deadline(timeout)
    peer = start()
    return isinstance(peer, Peer) and _wait_until_joined(peer, deadline)


async def ready_async(timeout: Duration = _TIMEOUT_DEFAULT_S) -> bool:
    """Like `ready`, without blocking the event loop."""
    return await to_thread(ready, timeout)


def flush(timeout: Duration = _TIMEOUT_DEFAULT_S) -> None:
    """Waits until every live process has applied this one's invalidations.

    Raises MeshError, which names the missing processes, if they do not in time. The invalidations
    still reach them when they respond. A new runtime directory adds up to 1.5 s to the timeout.
    """
    deadline = _deadline(timeout)
    if peer := _native.running_peer():
        if (delay := peer.state.settled_at - time.monotonic()) > 0:
            time.sleep(delay)
            deadline += delay
        _wait_until_joined(peer, deadline)
        if problem := peer.problem or _confirm(peer, deadline, by_all=True):
            raise MeshError(f"invalidations are not confirmed: {problem}")
        peer.state.has_unconfirmed = False
    elif _app.failure[0] == os.getpid():
        raise MeshError(f"this process is not in the mesh: {_app.failure[2]}")


async def flush_async(timeout: Duration = _TIMEOUT_DEFAULT_S) -> None:
    """Like `flush`, without blocking the event loop."""
    await to_thread(flush, timeout)


def status() -> Status:
    """Joins the mesh if necessary, and returns the state of this process's peer."""
    peer = start()
    return Status(peer.problem, **peer.status()) if isinstance(peer, Peer) else Status(peer)


def close() -> None:
    """Leaves the mesh and empties the caches, within three seconds. A later use joins again.

    This happens by itself at exit. Call it in a process that must fork without threads.
    """
    if (peer := _native.running_peer()) and not peer.leave() and peer.state.has_unconfirmed:
        logger.error(
            "exiting with invalidations that no other process has confirmed; other caches may "
            "keep old values until they expire"
        )


def add_project(project: Path) -> None:
    """Records where a cache was created, and reports bad variables before the first request."""
    settings = _settings.read(_app.arguments)
    if project not in _app.projects:
        _app.projects.append(project)
        if _native.running_peer():
            _warn_of_several_projects(settings)


def is_exiting() -> bool:
    """Returns whether this process has left the mesh for good."""
    return _app.exiting_pid != 0 and _app.exiting_pid == os.getpid()


def start() -> Peer | str:
    """Returns this process's peer, or why it cannot start. Raises an error for bad settings."""
    if peer := _native.running_peer():
        return peer
    pid, failed_at, cause = _app.failure
    if pid == os.getpid() and time.monotonic() < failed_at + _RETRY_INTERVAL_S:
        return cause
    settings = _settings.read(_app.arguments)
    if not _app.projects:
        _app.projects.append(_project.of_caller())
    try:
        plan = _rendezvous.plan(settings, _app.projects[0])
        peer = _native.start_peer(plan, PeerState(plan.settled_at))
    except MeshError as error:
        _app.failure = (os.getpid(), time.monotonic(), str(error))
        if (pid, cause) != (os.getpid(), str(error)):
            logger.error("cannot join the mesh, so nothing is cached: %s", error)
        return str(error)
    _app.failure = (0, 0.0, "")
    _register_exit_hooks()
    _warn_of_several_projects(settings)
    if not settings.is_networked:
        logger.info(
            "the caches of %s are coherent on this host only; set WEFT_SEED and WEFT_KEY_FILE if "
            "it runs on several hosts or containers",
            settings.cluster or _app.projects[0],
        )
    return peer


def hand_over(peer: Peer) -> None:
    """Waits until another process has this one's invalidations, so that no exit can lose them."""
    state: PeerState = peer.state
    has_joined = _wait_until_joined(peer, state.started_at + _JOIN_WAIT_S)
    problem = _confirm(peer, time.monotonic() + _HANDOVER_WAIT_S, by_all=False)
    problem = problem or (None if has_joined else peer.problem)
    state.has_unconfirmed = problem is not None
    now = time.monotonic()
    if problem and (state.warned_at is None or now >= state.warned_at + _RETRY_INTERVAL_S):
        state.warned_at = now
        logger.warning("an invalidation is queued, but not confirmed: %s", problem)
    if is_exiting():
        close()


async def hand_over_async(peer: Peer) -> None:
    """Like `hand_over`, without blocking the event loop."""
    await to_thread(hand_over, peer)


def _deadline(timeout: Duration) -> float:
    return time.monotonic() + _settings.duration("timeout", timeout).total_seconds()


def _wait_until_joined(peer: Peer, deadline: float) -> bool:
    while peer.problem and time.monotonic() < deadline and _native.running_peer() is peer:
        time.sleep(_JOIN_POLL_S)
    return not peer.problem


def _confirm(peer: Peer, deadline: float, *, by_all: bool) -> str | None:
    """Returns what is still missing at the deadline, if anything."""
    interval = _SLICE_MIN_S
    while True:
        next_attempt = time.monotonic() + interval
        problem = peer.confirm(by_all, interval)
        if not problem or time.monotonic() >= deadline or _native.running_peer() is not peer:
            return problem
        time.sleep(max(0, next_attempt - time.monotonic()))
        interval = min(2 * interval, _SLICE_MAX_S)


def _warn_of_several_projects(settings: _settings.Settings) -> None:
    if len(_app.projects) > 1 and not (settings.cluster or settings.is_networked):
        logger.warning(
            "caches were created in several projects (%s), and this process shares invalidations "
            "only with those that began with the first; set WEFT_CLUSTER to name the application",
            ", ".join(map(str, _app.projects)),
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

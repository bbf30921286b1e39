"""Keeps a `weft agent` that follows databases in a project's single-host mesh.

This process joins as a worker does, so it finds the workers and they find it. It is the agent's
only seed.
"""

import os
import signal
import time
from pathlib import Path

from . import _delivery, _native, _peer
from ._agent import Agent, ConfigError
from ._native import MeshError, Peer, monotonic
from ._peer import logger

_POLL_INTERVAL_S = 0.25
# Keeps an agent that cannot start from flooding the log.
_RESTART_PAUSE_S = 2.0
# Long enough for workers that start along with this command.
_FIRST_WARNING_S = 3.0
_WARNING_INTERVAL_S = 60.0
# An agent's name is that of its supervisor, which the roster makes unique, and this suffix.
_SUFFIX = "-agent"


class Supervisor:
    """Restarts the agent when it exits, and when this process has had to join again."""

    def __init__(self, file: Path, project: Path) -> None:
        self._agent, self._project = Agent(file), project
        self._is_stopping = False
        self._warn_at = monotonic() + _FIRST_WARNING_S

    def run(self) -> None:
        """Returns after a signal. Raises an error if a restart would not help."""
        if _peer.current_settings().is_networked:
            raise ConfigError(
                "this mesh has settings, so an agent can join it directly; run `weft agent "
                "--config FILE` with the same seed, key and cluster name"
            )
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            # `nohup` ignores SIGHUP.
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, self._stop)
        _peer.add_project(self._project)
        if not isinstance(peer := _peer.start(), Peer):
            raise MeshError("cannot start the agent without a mesh")
        plan = peer.state.detector.plan
        # With saved sources, `start` has logged this already.
        if plan.source_warning and not plan.has_saved_sources:
            logger.warning("%s", plan.source_warning)
        while not self._is_stopping:
            # A later failure is logged and retried, since the directory may be back soon.
            if isinstance(peer := _peer.start(), Peer):
                self._supervise(peer)
            time.sleep(_POLL_INTERVAL_S)

    def _supervise(self, peer: Peer) -> None:
        """Runs one agent."""
        status = peer.status()
        name, plan = status["name"] + _SUFFIX, peer.state.detector.plan
        with self._agent.running(name, status["address"], plan) as process:
            while (code := process.poll()) is None:
                if not self._pause(peer):
                    return
        if code == os.EX_CONFIG:
            raise ConfigError("the agent has refused its configuration")
        logger.warning("the agent has exited with status %d; restarting it", code)
        restart_at = monotonic() + _RESTART_PAUSE_S
        while monotonic() < restart_at and self._pause(peer):
            pass

    def _pause(self, peer: Peer) -> bool:
        """Waits briefly, and returns whether this peer should still have an agent."""
        time.sleep(_POLL_INTERVAL_S)
        if self._is_stopping or _native.running_peer() is not peer:
            return False
        _delivery.report_splits(peer)
        if peer.problem or _has_worker(peer):
            self._warn_at = monotonic() + _FIRST_WARNING_S
        elif monotonic() >= self._warn_at:
            self._warn_at = monotonic() + _WARNING_INTERVAL_S
            logger.warning(
                "no worker is in this mesh (%s), so nothing is invalidated; if one has already "
                "used a cache, run this command in its project, with its user and WEFT_ settings",
                peer.state.detector.description,
            )
        return True

    def _stop(self, *_: object) -> None:
        self._is_stopping = True


def _has_worker(peer: Peer) -> bool:
    """Returns whether a member is a Python process that supervises no agent."""
    members, prefix = peer.members(), peer.state.detector.plan.name_prefix
    supervisors = {peer.status()["name"]}
    supervisors |= {it.rpartition(_SUFFIX)[0] for it in members}
    return any(
        it.startswith(prefix) and _SUFFIX not in it.removeprefix(prefix) and it not in supervisors
        for it in members
    )

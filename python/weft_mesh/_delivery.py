"""Waits until a peer has joined, and until other processes have its invalidations and intents."""

import logging
from dataclasses import dataclass, field
from typing import Any

from . import _native
from ._native import Guard, MeshError, Peer, monotonic
from ._splits import Detector
from ._waits import Wait, finish, until, until_time

logger = logging.getLogger("weft_mesh")

# How long an invalidation waits for a new peer to join, counted from its start.
_JOIN_WAIT_S = 3.0
# How long an invalidation then waits until one other process has it.
_HANDOVER_WAIT_S = 1.0
# How long it waits for all of this host's processes. With a last check, that is within 100 ms.
_SIBLINGS_WAIT_S = 0.095
# Waits run in slices, between which signals are handled and members that are gone are excused.
_SLICE_MIN_S = 0.005
_SLICE_MAX_S = 0.25
# The library's longest wait for an acknowledgement.
_PROBE_S = 3600.0
_WARNING_INTERVAL_S = 5.0
# The other meshes that a peer remembers having reported. It forgets the oldest first.
_SPLITS_MAX = 64


@dataclass
class PeerState:
    """The state of one peer. A forked child starts with a new one."""

    # The monotonic time until which `flush` waits. See `Plan.settled_at`.
    settled_at: float
    detector: Detector
    started_at: float = field(default_factory=monotonic)
    # The loads in flight of each cache that has a table in this peer.
    flights: dict[_native.Store, dict[Any, Any]] = field(default_factory=dict)
    has_unconfirmed: bool = False
    is_closed: bool = False
    warned_at: float | None = None
    # Why the last handover failed, and a wait that ends when any peer responds again.
    silence: tuple[str, _native.Pending] | None = None
    # For the slot and ID of each process in the roster that is late, the record that it missed.
    late: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)
    reported_splits: list[str] = field(default_factory=list)


def join(peer: Peer, deadline: float) -> Wait[bool]:
    """Waits until the peer has joined, and returns whether it has."""
    yield from until(
        lambda: _native.running_peer() is not peer or not peer.problem or monotonic() >= deadline
    )
    return not peer.problem


def hand_over(peer: Peer, guard: Guard | None) -> Wait[None]:
    """Waits for this host's processes, and for at least one anywhere, or logs why none responds.

    For the intent of a guard, any one process is enough.
    """
    state: PeerState = peer.state
    has_joined = yield from join(peer, state.started_at + _JOIN_WAIT_S)
    deadline, problem = monotonic() + _HANDOVER_WAIT_S, None
    if not (yield from _confirm_intent(guard) if guard else _confirm_siblings(peer)):
        problem = yield from _confirm(peer, deadline, by_all=False)
    if state.is_closed:
        # `close` delivers the invalidations, or reports their loss.
        return
    if not problem:
        state.silence = None
    elif _native.running_peer() is peer and not _is_still_silent(peer, problem):
        probe = peer.confirm(False, _PROBE_S)
        probe.poll()
        state.silence = (problem, probe)
    problem = problem or (None if has_joined else peer.problem)
    # An intent overtakes queued invalidations, so its delivery does not confirm them.
    if not guard:
        state.has_unconfirmed = problem is not None
    now = monotonic()
    if problem and (state.warned_at is None or now >= state.warned_at + _WARNING_INTERVAL_S):
        state.warned_at = now
        logger.warning("an invalidation is queued, but not confirmed: %s", problem)
    report_splits(peer)


def flush(peer: Peer, deadline: float) -> Wait[None]:
    """Waits until all other processes have this one's invalidations, or raises MeshError."""
    deadline += max(0, peer.state.settled_at - monotonic())
    yield from until_time(peer.state.settled_at)
    yield from join(peer, deadline)
    report_splits(peer)
    if problem := peer.problem or (yield from _confirm(peer, deadline, by_all=True)):
        raise MeshError(f"invalidations are not confirmed: {problem}")
    peer.state.has_unconfirmed, peer.state.silence = False, None


def _confirm_intent(guard: Guard) -> Wait[bool]:
    """Returns whether another process has the intent, or none needs it."""
    peer = guard.peer
    if _native.running_peer() is not peer or peer.is_alone():
        return True
    silence = peer.state.silence
    if silence and not silence[1].poll():
        return False
    ack = guard.acknowledged()
    # The roster shows an exit long before the library's wait would end.
    yield from until(
        lambda: _native.running_peer() is not peer or ack.poll() or peer.is_alone(), ack
    )
    return ack.problem is None


def _confirm_siblings(peer: Peer) -> Wait[bool]:
    """Waits until the roster's processes have applied the invalidations, except for late ones.

    Returns whether any peer has applied them.
    """
    late, began_at, awaited = peer.state.late, monotonic(), peer.siblings()
    for (slot, pid), missed in late.copy().items():
        yield from finish(query := peer.acks(missed, 0, 0))
        if (slot, pid) not in awaited or query.problem or slot in query.acks[1]:
            late.pop((slot, pid), None)
    awaited -= late.keys()
    record, count, deadline = None, len(awaited), began_at + _SIBLINGS_WAIT_S
    slots: list[int | None] = []
    while awaited and _native.running_peer() is peer:
        # The library can only wait for a number of peers, which other hosts can make up. Later
        # checks keep the first record, because other threads may publish faster than it arrives.
        yield from finish(query := peer.acks(record, count, _SLICE_MIN_S))
        (record, slots), count, now = query.acks, 0, monotonic()
        if (awaited := {it for it in awaited if it[0] not in slots}) and record:
            awaited &= peer.siblings() - late.keys()
        if now >= deadline or not awaited:
            break
        yield from until_time(min(now + (now - began_at) / 8, deadline))
    for slot, pid in awaited if record else ():
        late[slot, pid] = record
        logger.info("process %d has not applied an invalidation in time", pid)
    return bool(slots)


def _confirm(peer: Peer, deadline: float, *, by_all: bool) -> Wait[str | None]:
    """Returns what is still missing at the deadline, if anything."""
    interval = _SLICE_MIN_S
    while True:
        next_attempt = monotonic() + interval
        problem = yield from finish(peer.confirm(by_all, interval))
        if not problem or monotonic() >= deadline or _native.running_peer() is not peer:
            return problem
        if not by_all and _is_still_silent(peer, problem):
            return problem
        yield from until_time(next_attempt)
        interval = min(2 * interval, _SLICE_MAX_S)


def _is_still_silent(peer: Peer, problem: str) -> bool:
    """Returns whether the same processes have already had a full wait, and not responded since."""
    state: PeerState = peer.state
    silence = state.silence
    if not silence or silence[0] != problem:
        return False
    # The probe also ends when no member is live.
    return not silence[1].poll() or len(peer.members()) == 1


def report_splits(peer: Peer) -> None:
    """Logs each other mesh of the application once."""
    state: PeerState = peer.state
    for cause, warning in state.detector.warnings(peer) if _native.running_peer() is peer else ():
        if cause not in state.reported_splits:
            state.reported_splits = [*state.reported_splits, cause][-_SPLITS_MAX:]
            logger.warning("%s", warning)

"""Waits ignore patched clocks, and let other greenlets, tasks and threads run."""

import contextlib
import os
import signal

import pytest

from support import RemoteError, reserve_ports, worker

APP = """
import asyncio
import weft_mesh as weft
users = weft.Cache("users")
"""
FROZEN = """
import freezegun, time
freezer = freezegun.freeze_time("2001-01-01")
freezer.start()
time.sleep = None
"""
GEVENT = """
import gevent

def yields(call):
    other = gevent.spawn(int)
    call()
    return other.dead
"""
NO_EXECUTOR = """
async def without_executor():
    await asyncio.get_running_loop().shutdown_default_executor()
    await weft.ready_async()
    await asyncio.gather(*map(users.invalidate_async, range(100)))
    await weft.flush_async(0.1)
"""


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:

        def start(prelude=""):
            process = stack.enter_context(worker(tmp_path, prelude + APP))
            assert process("weft.ready(60)")
            return process

        yield start


def stop(process):
    process.process.send_signal(signal.SIGSTOP)
    os.waitpid(process.process.pid, os.WUNTRACED)


def test_waits_end_under_a_frozen_clock_and_after_it(start):
    other, frozen = start(), start(FROZEN)
    frozen("asyncio.run(users.invalidate_async(1)) or weft.flush(60)")
    stop(other)
    frozen("users.invalidate(1)")
    flush = "weft.flush(0.1)"
    for call in (flush, "asyncio.run(weft.flush_async(0.1))", f"freezer.stop() or {flush}"):
        with pytest.raises(RemoteError, match=r"MeshError: .*no response"):
            frozen(call)


@pytest.mark.parametrize("is_patched", [True, False])
def test_gevent_runs_other_greenlets_during_waits(start, is_patched):
    patch = "from gevent import monkey; monkey.patch_all()" * is_patched
    other, process = start(), start(patch + GEVENT)
    stop(other)
    seed = f"127.0.0.1:{reserve_ports(65)}"
    join = f"weft.configure(seed='{seed}', bind='{seed}') or weft.ready(0.5)"
    for call in ("users.invalidate(1)", "weft.close()", join):
        assert process(f"gevent.spawn(yields, lambda: {call}).get()"), call


def test_asyncio_waits_take_no_thread_of_the_default_executor(start):
    other, process = start(), start(NO_EXECUTOR)
    stop(other)
    with pytest.raises(RemoteError, match=r"MeshError: .*no response"):
        process("asyncio.run(without_executor())")


def test_stopped_process_delays_only_the_first_invalidation(start):
    other, writer = start(), start()
    stop(other)
    writer("users.invalidate(1)")
    # From now on, a full wait would outlast the test.
    writer("setattr(weft._delivery, '_HANDOVER_WAIT_S', 3600)")
    writer("[users.invalidate(number) for number in range(20)]")
    other.process.send_signal(signal.SIGCONT)
    writer("weft.flush(60) or users.invalidate(1)")
    assert not writer("weft._native.running_peer().state.has_unconfirmed")

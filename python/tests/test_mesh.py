"""Several processes: discovery, isolation, faults and the `weft` command."""

import contextlib
import fcntl
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from support import WEFT, RemoteError, eventually, reserve_ports, run, running, worker

APP = """
import itertools
import weft_mesh as weft

users = weft.Cache("users", ttl=None)
bounded = weft.Cache("bounded", max_staleness=0.5)
loads = itertools.count()

@users.cached(key="{id}", tags=["user:{id}"])
def user(db, id):
    return next(loads)

def is_caching():
    return user(None, "probe") == user(None, "probe")
"""
# Each host's range: that of a seed is one port longer than that of the workers.
PORTS = 65


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:

        def start(project="shop", *, ready=True, **variables):
            process = stack.enter_context(worker(tmp_path / project, APP, **variables))
            assert not ready or process("weft.ready(60)"), process("weft.status()")
            return process

        yield start


@pytest.fixture
def hosts(tmp_path):
    """Returns the variables of two hosts, which share a key but no directory."""
    key_file = write_key(tmp_path / "key")
    addresses = [f"127.0.0.1:{reserve_ports(PORTS)}" for _ in "ab"]
    for name in "ab":
        (tmp_path / name).mkdir()
    return [
        {"WEFT_RUNTIME_DIR": tmp_path / name, "WEFT_BIND": address, "WEFT_KEY_FILE": key_file}
        for name, address in zip("ab", addresses, strict=True)
    ]


def write_key(path):
    path.touch(mode=0o600)
    path.write_text(os.urandom(32).hex())
    return path


@contextlib.contextmanager
def occupied(ports):
    with contextlib.ExitStack() as stack:
        for port in ports:
            stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", port))
        yield


def members(process):
    return len(process("weft.status().members"))


def assert_coherent(writer, reader):
    for invalidation in (
        "user.invalidate(id=1)",
        "users.invalidate_tag('user:1')",
        "users.clear()",
    ):
        eventually(lambda: reader("user(None, 1) == user(None, 1)"))
        writer(f"{invalidation} or weft.flush(60)")
        assert reader("users.get(1)") is None, invalidation


def test_processes_of_a_project_need_no_settings(start):
    first, second = start(WEFT_CLUSTER=""), start(WEFT_CLUSTER="")
    assert_coherent(first, second)
    assert_coherent(second, first)
    second.exit(), first.exit()
    assert first.log() + second.log() == ""


def test_applications_share_a_mesh_only_by_name(start):
    shop, blog = start("shop", WEFT_CLUSTER=""), start("blog", WEFT_CLUSTER="")
    named = [start(project, WEFT_CLUSTER="both") for project in ("shop", "blog")]
    assert [members(process) for process in (shop, blog, *named)] == [1, 1, 2, 2]
    assert_coherent(*named)


def test_caches_of_two_projects_in_one_process_are_reported(start, tmp_path):
    process = start(WEFT_CLUSTER="")
    process(f"exec('weft.Cache(\"other\")', {{'weft': weft, '__file__': '{tmp_path}/blog/a.py'}})")
    assert "several projects" in process.log()


@pytest.mark.parametrize("fault", ["open", "link"])
def test_directory_that_others_control_is_not_used(start, tmp_path, fault):
    directory = Path(os.environ["WEFT_RUNTIME_DIR"]) / f"weft-{os.geteuid()}"
    if fault == "link":
        directory.symlink_to(tmp_path)
    else:
        directory.mkdir()
        directory.chmod(0o777)
    process = start(ready=False)
    assert not process("is_caching()")
    assert process.log().count("only this user can access") == 1
    with pytest.raises(RemoteError, match=r"MeshError: cannot invalidate.*WEFT_RUNTIME_DIR"):
        process("user.invalidate(1)")
    with pytest.raises(RemoteError, match=r"MeshError: .*WEFT_RUNTIME_DIR"):
        process("weft.flush()")


@pytest.mark.parametrize("damaged", ["", "key", "roster-v1"])
def test_processes_meet_again_after_their_directory_is_damaged(start, damaged):
    old = start()
    assert old("is_caching()")
    [directory] = Path(os.environ["WEFT_RUNTIME_DIR"]).glob("*/" + "?" * 16)
    (directory / damaged).write_text("") if damaged else shutil.rmtree(directory)
    new = start()
    eventually(lambda: members(old), 2)
    assert old("weft.ready(60)")
    assert_coherent(new, old)
    assert "joining again" in old.log()


def test_invalidation_reaches_processes_that_met_in_a_new_directory(start):
    old, new = start(), start(ready=False)
    [directory] = Path(os.environ["WEFT_RUNTIME_DIR"]).glob("*/" + "?" * 16)
    assert old("is_caching()")
    shutil.rmtree(directory)
    assert new("weft.ready(60) and is_caching()")
    old("user.invalidate('probe') or weft.flush(60)")
    assert new("users.get('probe')") is None


def test_flush_outlasts_the_processes_of_a_removed_directory(start):
    process = start()
    [directory] = Path(os.environ["WEFT_RUNTIME_DIR"]).glob("*/" + "?" * 16)
    process("weft.flush(0.1)")
    assert time.time() > directory.stat().st_mtime + 1


def test_killed_process_is_replaced_and_not_awaited(start):
    survivor, killed = start(), start()
    identity = killed("[weft.status().name, weft.status().address]")
    killed.process.kill(), killed.process.wait()
    survivor("user.invalidate(1) or weft.flush(60)")
    replacement = start()
    assert replacement("[weft.status().name, weft.status().address]") == identity
    assert_coherent(survivor, replacement)
    assert "not confirmed" not in survivor.log()


def test_stopped_process_fails_flush_even_when_declared_down(start):
    writer, stopped = start(), start()
    stopped("user(None, 1)")
    stopped.process.send_signal(signal.SIGSTOP)
    writer("user.invalidate(1)")
    assert "queued, but not confirmed" in writer.log()
    eventually(lambda: members(writer), 1)
    with pytest.raises(RemoteError, match=f"MeshError: .* process {stopped.process.pid}"):
        writer("weft.flush(0.1)")
    stopped.process.send_signal(signal.SIGCONT)
    writer("weft.flush(60)")
    assert stopped("users.get(1)") is None


@pytest.mark.parametrize("has_witness", [False, True])
def test_stopped_process_does_not_keep_later_ones_from_caching(start, has_witness):
    stopped = start()
    if has_witness:
        start()
    stopped("user(None, 2)")
    stopped.process.send_signal(signal.SIGSTOP)
    later = start()
    assert later("is_caching()")
    later("user.invalidate(2)")
    with pytest.raises(RemoteError, match=f"MeshError: .* process {stopped.process.pid}"):
        later("weft.flush(0.1)")
    stopped.process.send_signal(signal.SIGCONT)
    stopped("user.invalidate('probe') or weft.flush(60)")
    assert later("users.get('probe')") is None
    later("weft.flush(60)")
    assert stopped("users.get(2)") is None


def test_silent_process_is_excused_without_a_stop_signal(start):
    # This process holds the slot and never responds, like one in a debugger or a frozen cgroup.
    start().exit()
    [path] = Path(os.environ["WEFT_RUNTIME_DIR"]).glob("*/*/roster-v1")
    with path.open("r+b", buffering=0) as roster:
        roster.write(f"127.0.0.1:{reserve_ports()}".ljust(63).encode())
        fcntl.lockf(roster, fcntl.LOCK_EX, 3)
        assert start()("is_caching()")


def test_stopped_process_does_not_stand_in_for_a_seed(start, hosts):
    start(**hosts[1]).process.send_signal(signal.SIGSTOP)
    later = start(ready=False, **hosts[1], WEFT_SEED=hosts[0]["WEFT_BIND"])
    eventually(lambda: "no seed has responded" in later("weft.status().problem"))


def test_max_staleness_stops_hits_while_a_peer_is_silent(start):
    reader, stopped = start(WEFT_HORIZON="strict"), start()
    read = "bounded.get_or_load('key', lambda: next(loads))"
    eventually(lambda: reader(f"{read} == {read}"))
    reader("user(None, 1)")
    stopped.process.send_signal(signal.SIGSTOP)
    eventually(lambda: reader("bounded.get('key')"), None)
    assert reader("users.get(1)") is not None


def test_hosts_need_only_a_seed_and_a_key(start, hosts):
    # After a reload, the first ports are unused.
    first = int(hosts[0]["WEFT_BIND"].partition(":")[2])
    with occupied(range(first, first + 40)):
        current = start(**hosts[0])
    remote = [start(**hosts[1], WEFT_SEED=hosts[0]["WEFT_BIND"]) for _ in range(2)]
    assert_coherent(current, remote[1])
    assert_coherent(remote[0], current)


@pytest.mark.parametrize("fault", ["absent", "key"])
def test_process_that_cannot_join_says_why_and_does_not_cache(start, hosts, tmp_path, fault):
    if fault == "key":
        seed = start(**hosts[0] | {"WEFT_KEY_FILE": write_key(tmp_path / "other-key")})
    pair = [start(ready=False, **hosts[1], WEFT_SEED=hosts[0]["WEFT_BIND"]) for _ in range(2)]
    for process in pair:
        eventually(lambda it=process: it("is_caching()") or "not caching until" in it.log())
    assert [process("is_caching()") for process in pair] == [False, False]
    cause = "has another key" if fault == "key" else "no seed answers"
    eventually(lambda: cause in pair[0]("weft.status().problem"))
    pair[0]("user.invalidate(1)")
    with pytest.raises(RemoteError, match=f"MeshError: .*{cause}"):
        pair[0]("weft.flush(0.1)")
    if fault == "key":
        seed.exit()
    seed = start(**hosts[0])
    assert pair[0]("weft.ready(60)")
    assert_coherent(seed, pair[0])


def test_exit_without_a_mesh_reports_the_lost_invalidation(start, hosts):
    process = start(ready=False, **hosts[1], WEFT_SEED=hosts[0]["WEFT_BIND"])
    process("user.invalidate(1)")
    process.exit()
    assert "exiting with invalidations that no other process has confirmed" in process.log()


def test_first_seed_host_caches_on_its_own(start, hosts):
    seeds = ", ".join(host["WEFT_BIND"] for host in hosts)
    first = start(**hosts[0], WEFT_SEED=seeds)
    assert first("is_caching()")
    assert_coherent(start(**hosts[1], WEFT_SEED=seeds), first)


def test_restarted_seed_host_is_found_before_it_gives_up(start, hosts):
    # Each seed stands for many ports, and the library spaces its retries by their number.
    seeds = ",".join([hosts[0]["WEFT_BIND"], f"127.0.0.1:{reserve_ports(PORTS)}"])
    seed = start(**hosts[0])
    reader = start(**hosts[1], WEFT_SEED=seeds)
    seed.exit()
    # Outlasts the one immediate retry that follows a departure.
    since = reader("__import__('time').monotonic()")
    eventually(lambda: reader("__import__('time').monotonic()") > since + 1)
    seed = start(**hosts[0], WEFT_SEED=seeds)
    assert members(seed) == 2, seed.log()


def test_full_port_range_disables_caching_until_a_port_is_free(start, hosts):
    first = int(hosts[0]["WEFT_BIND"].partition(":")[2])
    with occupied(range(first, first + 64)):
        process = start(ready=False, **hosts[0])
        assert not process("is_caching()")
        assert f"ports {first} to {first + 63} of 127.0.0.1 are all in use" in process.log()
    eventually(lambda: process("is_caching()"))


def test_agent_shares_keys_with_workers_and_shows_them(start, tmp_path, monkeypatch):
    monkeypatch.delenv("WEFT_CLUSTER")
    process = start()
    flags = run([sys.executable, "-m", "weft_mesh"], cwd=tmp_path / "shop").stdout.split()
    monkeypatch.delenv("WEFT_RUNTIME_DIR")
    address = f"127.0.0.1:{reserve_ports()}"
    agent = [WEFT, "agent", *flags, "--bind", address, "--http", address]

    def command(*arguments):
        return run([WEFT, *arguments, "--agent", address]).stdout

    with running(agent, stderr=subprocess.DEVNULL):
        eventually(lambda: members(process), 2)
        eventually(lambda: subprocess.call([WEFT, "wait", "--ready", "--agent", address]), 0)
        for key, target in [(42, ["42"]), ("Zoë\\x", ["Zoë\\x"]), (7, ["--tag", "user:7"])]:
            eventually(lambda key=key: process(f"user(0, {key!r}) == user(0, {key!r})"))
            command("invalidate", "--namespace", "users", *target)
            eventually(lambda key=key: process(f"users.get({key!r})"), None)
        name = process("weft.status().name")

        def traced():
            lines = command("trace", "--namespace", "users", "--for", "0s", "42").splitlines()
            return next(line for line in lines if line.startswith(name)).split(maxsplit=2)[1:]

        eventually(lambda: traced()[0], "absent")
        eventually(lambda: process("user(0, 42) == user(0, 42)"))
        state, times = traced()
        assert state == "cached"
        assert times.startswith("for ")
        assert "; last invalidated " in times
        eventually(lambda: name in command("top", "--once"))
        eventually(lambda: "users" in json.dumps(command("top", "--output", "json")))


def test_more_keys_than_the_queue_holds_are_all_invalidated(start):
    writer, reader = start(), start()
    assert_coherent(writer, reader)
    for process in (writer, reader):
        process("[user(None, number) for number in (0, 100_000, 199_999)]")
    writer("users.invalidate(*range(200_000)) or weft.flush(60)")
    for process in (writer, reader):
        assert process("[users.get(number) for number in (0, 100_000, 199_999)]") == [None] * 3

"""The life of `python -m weft_mesh follow`, with PostgreSQL and the real agent."""

import itertools
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from apps.postgres.database import new_primary
from apps.postgres.follow import FOLLOW, Project
from apps.servers import HOST
from support import TIMEOUT_S, eventually, reserve_ports, run

APP = """
import itertools
import weft_mesh as weft

users = weft.Cache("users", ttl=None)
loads = itertools.count()

@users.cached
def user(id):
    return next(loads)
"""
TABLES = [{"table": "users", "namespace": "users", "keys": ["{id}"]}]
NO_WORKER = "no worker is in this mesh"

_ids = itertools.count(1)


@pytest.fixture(scope="module")
def database():
    with new_primary() as connection:
        connection.execute("CREATE TABLE users (id int)")
        yield connection


@pytest.fixture
def project(tmp_path, database):
    with Project(tmp_path / "shop") as project:
        project.configure(database.info.port, TABLES)
        database.execute(project.triggers())
        yield project


def assert_followed(database, process):
    """Requires every insert to remove its entry, and one to do so without a flush."""

    def spares_other_entry():
        row = next(_ids)
        eventually(lambda: process(f"user({row}) == user({row})"))
        before = process(f"[user(0), user({row})]")
        database.execute("INSERT INTO users VALUES (%s)", [row])
        eventually(lambda: process(f"user({row})") != before[1])
        return process("user(0)") == before[0]

    eventually(spares_other_entry)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def failure(project, command=FOLLOW, **variables):
    options = {"cwd": project.directory, "env": project.env | variables, "timeout": TIMEOUT_S}
    result = subprocess.run(command, capture_output=True, text=True, **options)
    assert "Traceback" not in result.stderr
    return result.returncode, result.stderr


def test_follower_starts_first_and_outlasts_all_workers(project, database):
    follower = project.follow()
    eventually(follower.is_active)
    for end in (lambda it: it.exit(), lambda it: it.process.kill(), lambda it: it.exit()):
        process = project.worker(APP)
        assert_followed(database, process)
        end(process)
    assert len(follower.agents()) == 1
    assert "unknown variable" not in follower.log()


def test_worker_starts_first_and_directory_and_key_are_replaced(project, database):
    process, follower = project.worker(APP), project.follow()
    assert_followed(database, process)
    assert NO_WORKER not in follower.log()
    (key,) = Path(project.env["WEFT_RUNTIME_DIR"]).glob("*/*/key")
    for replace in (lambda: key.parent.rename(key.parent.with_name("old")), key.unlink):
        name = process("weft.status().name")
        replace()
        eventually(lambda name=name: process("weft.status().name") != name)
        assert_followed(database, process)
    assert len(follower.agents()) == 3


def test_cluster_name_and_http_setting_apply(project, database):
    port = reserve_ports()
    project.configure(database.info.port, TABLES, f'http = "{HOST}:{port}"')
    follower = project.follow(WEFT_CLUSTER="shop", WEFT_CACHING="off")
    assert_followed(database, project.worker(APP, WEFT_CLUSTER="shop"))
    assert follower.agents()[0][1] == port
    assert "shop" in follower.weft("status")


def test_killed_agent_restarts_until_its_file_is_invalid(project, database):
    process, follower = project.worker(APP), project.follow()
    eventually(follower.is_active)
    follower.signal_agent(signal.SIGKILL)
    assert_followed(database, process)
    assert len(follower.agents()) == 2
    project.file.write_text("[[source]]")
    follower.signal_agent(signal.SIGKILL)
    assert follower.process.wait(TIMEOUT_S) == os.EX_CONFIG


def test_second_follower_takes_over_and_worker_warns_after_the_last(project, database):
    process, followers = project.worker(APP), [project.follow(), project.follow()]

    def is_warned():
        return "weft forget source-" in str(process("weft.status().warnings"))

    eventually(lambda: len(process("weft.status().members")), 5)
    eventually(lambda: sum(it.is_active() for it in followers), 1)
    for follower in sorted(followers, key=lambda it: not it.is_active()):
        assert_followed(database, process)
        assert not is_warned()
        follower.process.terminate()
        assert follower.process.wait(TIMEOUT_S) == 0
    eventually(is_warned)
    project.follow()
    eventually(is_warned, False)


@pytest.mark.parametrize("emptied", ["runtime directory", "/var/tmp"])
def test_worker_warns_after_all_processes_are_killed(project, emptied):
    """A reboot empties the first directory, and a restart under systemd's PrivateTmp the second."""
    follower = project.follow()
    eventually(lambda: len(project.saved_sources()), 2)
    follower.process.send_signal(signal.SIGSTOP)
    follower.signal_agent(signal.SIGKILL)
    follower.process.kill()
    follower.process.wait(TIMEOUT_S)
    in_runtime, in_var_tmp = project.saved_sources()
    shutil.rmtree(in_var_tmp if emptied == "/var/tmp" else in_runtime.parents[1])
    process = project.worker(APP)
    eventually(lambda: "public.users" in str(process("weft.status().warnings")))


def test_unusable_var_tmp_is_logged_once_even_if_the_handler_uses_a_cache(project):
    setup = "import weft_mesh._rendezvous as it; it._LASTING_BASE = it.Path('/dev/null')\n"
    handler = """
import logging
logged, handler = [], logging.Handler()
handler.emit = lambda record: (logged.append(record.getMessage()), user(0))
logging.getLogger("weft_mesh").addHandler(handler)
"""
    count = "sum('cannot keep the list of sources' in it for it in logged)"
    assert project.worker(setup + APP + handler)(count) == 0, "the mesh has no source yet"
    project.follow()
    eventually(lambda: len(project.saved_sources()), 2)
    assert project.worker(setup + APP + handler)(count) == 1


def test_followers_in_another_project_warn_and_do_not_displace_the_right_one(project, database):
    process = project.worker(APP)
    other = project.enter_context(Project(project.directory.with_name("other")))
    shutil.copy(project.file, other.file)
    strays = [other.follow(), other.follow()]
    eventually(lambda: all(f"{NO_WORKER} ({other.directory} " in it.log() for it in strays))
    eventually(lambda: any(it.is_active() for it in strays))
    project.follow()
    assert_followed(database, process)


def test_follower_names_a_worker_with_other_settings(project):
    process, follower = project.worker(APP, WEFT_CLUSTER="shop"), project.follow()
    eventually(lambda: f"process {process.process.pid} of this application" in follower.log())


@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT", "SIGKILL"][: 2 + (sys.platform == "linux")])
def test_signal_ends_the_agent_too(project, name):
    follower = project.follow()
    eventually(lambda: "peer started" in follower.log())
    # A terminal signals the whole group.
    os.killpg(follower.process.pid, signal.Signals[name])
    assert follower.process.wait(TIMEOUT_S) == (-signal.SIGKILL if name == "SIGKILL" else 0)
    eventually(lambda: is_listening(follower.agents()[0][1]), False)
    eventually(lambda: "leaving" in follower.log())
    assert not re.search("Traceback|restarting", follower.log())
    # Linux can signal an orphan once for each thread of its parent.
    assert name == "SIGKILL" or "second signal" not in follower.log()


def test_mistakes_end_the_command_with_a_remedy(project):
    valid = project.file.read_text()
    for text, variables, code, message in [
        (valid, {"PATH": str(project.directory)}, 1, "`weft` is not on the PATH"),
        (valid, {"WEFT_RUNTIME_DIR": str(project.file)}, 1, "set WEFT_RUNTIME_DIR"),
        (valid, {"WEFT_SEED": f"{HOST}:{reserve_ports()}"}, 78, "run `weft agent --config"),
        (valid, {"WEFT_HORIZON": "soon"}, 78, "invalid WEFT_HORIZON"),
        ("", {}, 78, "has no [[source]]"),
        (f"htp = 1{valid}", {}, 78, "weft.toml:1"),
        (f'cluster = "shop"{valid}', {}, 78, "set WEFT_CLUSTER"),
        (f'name = "a"{valid}', {}, 78, "chooses the agent's name"),
        (f'http-token-file = "missing"{valid}', {}, 78, "the agent has refused"),
    ]:
        project.file.write_text(text)
        status, output = failure(project, **variables)
        assert (status, message in output) == (code, True), output


def test_follow_alone_is_a_project_if_that_directory_exists(project):
    assert failure(project, FOLLOW[:-1])[0] == 2
    project.enter_context(Project(project.directory / "follow")).worker(APP)
    flags = run(FOLLOW[:-1], cwd=project.directory, env=project.env).stdout
    assert flags.startswith("--cluster=weft --key-file=")

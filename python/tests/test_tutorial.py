"""Runs the program and the commands of docs/getting-started-python.md, on free ports.

The test's environment, with the installed wheel, stands for the one that the page creates.
"""

import contextlib
import re
import shlex
import signal
import sys
from functools import partial

from apps.servers import supervised, wait_for_port
from support import code_blocks, eventually, reserve_ports, run


def press_ctrl_c(process):
    process.send_signal(signal.SIGINT)


def test_tutorial_commands_print_the_documented_output(manual, tmp_path, monkeypatch):
    page = manual / "docs/getting-started-python.md"
    blocks = partial(code_blocks, page)
    # The tutorial has no settings, so its processes must find each other by their project.
    monkeypatch.delenv("WEFT_CLUSTER")
    (program,), (_, *servers) = blocks("python"), blocks("sh")
    (tmp_path / "app.py").write_text(program)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    ports = {"8081": reserve_ports(), "8082": reserve_ports()}

    def with_ports(command):
        return re.sub(r"808\d", lambda port: str(ports[port[0]]), command)

    def output_of(command):
        return run(["sh", "-c", with_ports(command)], cwd=tmp_path).stdout

    with contextlib.ExitStack() as stack:
        for command, port in zip(servers, ports.values(), strict=True):
            log, arguments = tmp_path / f"{port}.log", shlex.split(with_ports(command))
            # A test that a shell runs in the background would otherwise pass on an ignored SIGINT.
            reset = partial(signal.signal, signal.SIGINT, signal.SIG_DFL)
            server = supervised(log, arguments, press_ctrl_c, tmp_path, preexec_fn=reset)
            wait_for_port(stack.enter_context(server), port)
        steps = re.findall(r"^\$ (.+)\n((?:[^$].*\n)*)", "".join(blocks("console")), re.MULTILINE)
        assert len(steps) == page.read_text().count("\n$ ") > 0
        for command, expected in steps:
            # On a busy machine, an invalidation can outlast its wait, so a read is repeated.
            eventually(partial(output_of, command), expected)

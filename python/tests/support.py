"""Starts processes for the tests, and waits for conditions."""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import textwrap
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The programs of 0.1.3's manual, each under the path that it had in that release.
RELEASED = ROOT / "tests/compat/b2a8843/programs/python"
MANUALS = {"current": ROOT, "released": RELEASED}
WEFT = ROOT / "target/debug/weft"
# Only a failing test waits this long, so the limit allows for a very busy machine.
TIMEOUT_S = 60
POLL_INTERVAL_S = 0.01
# The range and the locks are those of the Rust tests (tests/support), which run concurrently.
PORTS = range(24_000, 32_000)

# Evaluates one line of code at a time, and prints its value or its exception.
_INTERPRETER = """
import json, sys
for line in sys.stdin:
    try:
        print(json.dumps({"value": eval(json.loads(line))}, default=vars), flush=True)
    except Exception as error:
        print(json.dumps({"error": f"{type(error).__name__}: {error}"}), flush=True)
"""

_port_locks = []


class RemoteError(Exception):
    """An exception in a `Worker`, with the name of its type and its message."""


class Worker:
    """A Python process that has run `source`, and then evaluates expressions."""

    def __init__(self, process, log):
        self.process, self._log = process, log

    def __call__(self, expression):
        print(json.dumps(expression), file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line, f"the worker has exited: {self.log()}"
        reply = json.loads(line)
        if "error" in reply:
            raise RemoteError(reply["error"])
        return reply["value"]

    def log(self):
        """Returns what the process has written to stderr."""
        return self._log.read_text()

    def exit(self):
        """Lets the process end normally."""
        self.process.stdin.close()
        assert self.process.wait(TIMEOUT_S) == 0, self.log()


def eventually(read, expected=True, timeout_s=TIMEOUT_S):
    """Calls `read` until it returns `expected`."""
    deadline = time.monotonic() + timeout_s
    while (actual := read()) != expected:
        assert time.monotonic() < deadline, f"expected {expected!r}, but last saw {actual!r}"
        time.sleep(POLL_INTERVAL_S)


def until_stored(cache, key, load):
    """Calls `load` until its result is cached, which an open write delays. Returns that result."""
    eventually(lambda: load() == cache.get(key, object()))
    return cache.get(key)


def code_blocks(page: Path, language: str) -> list[str]:
    """Returns the code that a Markdown page has in one language."""
    return re.findall(rf"^```{language}\n(.*?)^```", page.read_text(), re.DOTALL | re.MULTILINE)


def reserve_ports(count=1):
    """Returns the first of `count` loopback ports that are free, and reserved until exit."""
    found = 0
    for port in PORTS:
        lock = socket.socket(type=socket.SOCK_DGRAM)
        try:
            lock.bind(("127.0.0.1", port - len(PORTS)))
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(type=kind) as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError:
            lock.close()
            found = 0
        else:
            _port_locks.append(lock)
            if (found := found + 1) == count:
                return port - count + 1
    raise RuntimeError(f"no {count} free ports in {PORTS}")


@contextlib.contextmanager
def running(command, **options):
    """Runs a process for the duration of the block."""
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def worker(directory, source, **variables):
    """Runs a `Worker` whose script is in `directory`. An empty variable counts as unset."""
    directory.mkdir(parents=True, exist_ok=True)
    script = directory / f"worker{len(list(directory.glob('worker*.py')))}.py"
    script.write_text(textwrap.dedent(source) + _INTERPRETER)
    log = script.with_suffix(".log")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    env = os.environ | {name: str(value) for name, value in variables.items()}
    with (
        log.open("w") as stderr,
        running([sys.executable, script], env=env, stderr=stderr, **pipes) as process,
    ):
        yield Worker(process, log)


def run(command, **options):
    """Runs a command that must succeed, and returns its result."""
    result = subprocess.run(
        command, check=False, text=True, capture_output=True, timeout=3 * TIMEOUT_S, **options
    )
    assert result.returncode == 0, f"status {result.returncode}: {result.stdout}{result.stderr}"
    return result

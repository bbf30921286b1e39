"""Runs `weft agent` as a child process, with the settings of a single-host mesh."""

import contextlib
import ctypes
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from ._peer import logger
from ._rendezvous import DEFAULT_CLUSTER, Plan

# A file with one of these describes another mesh, or cannot serve two agents.
_RESERVED = ("name", "bind", "advertise", "seed", "key-file")
# The agent warns of variables that it does not know.
_PYTHON_VARIABLES = ("WEFT_RUNTIME_DIR", "WEFT_CACHING", "WEFT_ORM_HOOKS")
# An agent leaves within six seconds, unless it is frozen.
_STOP_TIMEOUT_S = 8.0
_PR_SET_PDEATHSIG = 1


class ConfigError(ValueError):
    """The agent cannot run with this file or environment."""


class Agent:
    """The agent of a configuration file. It keeps its ports across restarts, if they are free."""

    def __init__(self, file: Path) -> None:
        if not shutil.which("weft"):
            raise FileNotFoundError("`weft` is not on the PATH; install it from a release archive")
        self._file = file
        self._env = {name: it for name, it in os.environ.items() if name not in _PYTHON_VARIABLES}
        self._ports: dict[int, int] = {}

    @contextlib.contextmanager
    def running(self, name: str, seed: str, plan: Plan) -> Iterator[subprocess.Popen[bytes]]:
        """Runs the agent for the duration of the block."""
        http = self._read_config(plan).get("http") or self._address(seed, socket.SOCK_STREAM)
        flags = [
            f"--config={self._file}",
            f"--name={name}",
            f"--bind={self._address(seed, socket.SOCK_DGRAM)}",
            f"--seed={seed}",
            f"--http={http}",
        ]
        with subprocess.Popen(
            ["weft", "agent", *flags],
            # The key's file may have been replaced by now.
            env=self._env | {"WEFT_KEY": plan.local_key},
            # Ctrl-C would be a second signal, which makes the agent skip its handover.
            start_new_session=True,
            preexec_fn=_end_with_parent() if sys.platform == "linux" else None,
        ) as process:
            try:
                hint = "" if http == "off" else f"; see `weft status --agent {http}`"
                logger.info("started the agent as process %d%s", process.pid, hint)
                yield process
            finally:
                process.terminate()
                try:
                    process.wait(_STOP_TIMEOUT_S)
                except subprocess.TimeoutExpired:
                    logger.warning("the agent has not stopped in time; killing it")
                    process.kill()

    def _read_config(self, plan: Plan) -> dict[str, str]:
        """Validates the configuration, and returns the settings that are not defaults."""
        command = ["weft", "config", "print", "--origin", f"--config={self._file}"]
        result = subprocess.run(
            command, env=self._env, capture_output=True, encoding="utf-8", start_new_session=True
        )
        if result.returncode:
            raise ConfigError(result.stderr.strip() or "`weft config print` has failed")
        if "\n[[source]]" not in result.stdout:
            raise ConfigError(f"{self._file} has no [[source]], so there is nothing to follow")
        settings = result.stdout.partition("\n[[")[0]
        given = dict(re.findall(r'(?m)^(\S+) = "?(.*?)"? +# (?!default$)', settings))
        if plan.cluster == DEFAULT_CLUSTER != given.get("cluster", DEFAULT_CLUSTER):
            raise ConfigError(
                f"workers do not read `cluster` from {self._file}; remove it, or set WEFT_CLUSTER "
                "for them and for this command"
            )
        if reserved := [it for it in _RESERVED if it in given]:
            raise ConfigError(
                f"this command chooses the agent's {', '.join(reserved)}; remove that from "
                f"{self._file} and the environment, or run `weft agent` if the workers have a seed"
            )
        return given

    def _address(self, seed: str, kind: int) -> str:
        """Starts with a port next to the seed's, which a successor in its slot also gets."""
        ip, _, port = seed.rpartition(":")
        with socket.socket(type=kind) as probe:
            # The last agent's connections may still be in TIME_WAIT.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
            try:
                probe.bind((ip, self._ports.get(kind, int(port) ^ 1)))
            except OSError:
                probe.bind((ip, 0))
            self._ports[kind] = probe.getsockname()[1]
        return f"{ip}:{self._ports[kind]}"


def _end_with_parent() -> Callable[[], None]:
    """Returns a function with which a child asks Linux for SIGTERM when this process dies."""
    # Looking the symbol up after the fork could wait for another thread's lock.
    prctl, parent = ctypes.CDLL(None).prctl, os.getpid()

    def request() -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM))
        if os.getppid() != parent:
            os._exit(1)

    return request

"""A project whose caches never expire, and which only `python -m weft_mesh follow` invalidates."""

import contextlib
import itertools
import json
import os
import re
import shutil
import sys
from pathlib import Path

from apps.postgres.database import url_of
from apps.servers import fetch
from support import TIMEOUT_S, WEFT, eventually, run, running, worker
from weft_mesh import _rendezvous, _settings

FOLLOW = [sys.executable, "-m", "weft_mesh", "follow", "weft.toml"]


class Follower:
    """A running command, and the agent that it has started last."""

    def __init__(self, process, log):
        self.process, self.log = process, log.read_text

    def agents(self):
        """Returns the process ID and the admin port of each agent so far."""
        found = re.findall(r"agent as process (\d+); .* --agent 127.0.0.1:(\d+)", self.log())
        return [(int(pid), int(port)) for pid, port in found]

    def signal_agent(self, number):
        os.kill(self.agents()[-1][0], number)

    def weft(self, *arguments):
        return run([WEFT, *arguments, f"--agent=127.0.0.1:{self.agents()[-1][1]}"]).stdout

    def get(self, path):
        """Returns the body of a response, which is empty while no agent listens."""
        assert self.process.poll() is None, "the command has exited"
        try:
            return fetch(self.agents()[-1][1], "GET", path)[1].decode()
        except (IndexError, ConnectionError):
            return ""

    def is_following(self):
        return bool(health := self.get("/health")) and "source_failing" not in health

    def is_active(self):
        return bool(re.search(r"(?m)^weft_source_active\S* 1$", self.get("/metrics")))


class Project(contextlib.ExitStack):
    """Ends its processes with the block."""

    def __init__(self, directory):
        super().__init__()
        self.directory, self.file = directory, directory / "weft.toml"
        self.env = os.environ | {"PATH": str(WEFT.parent), "WEFT_CLUSTER": ""}
        self._numbers = itertools.count()
        directory.mkdir(exist_ok=True)
        (directory / "pyproject.toml").touch()
        self.callback(self._remove_saved_sources)

    def saved_sources(self, cluster=None):
        """Returns the directories that have the list of sources: the runtime one, then /var/tmp."""
        settings = _settings.Settings(cluster, runtime_dir=Path(self.env["WEFT_RUNTIME_DIR"]))
        directories = map(Path, _rendezvous.source_dirs(settings, self.directory)[0])
        return [it for it in directories if any(it.glob("sources-v1-" + "?" * 16))]

    def _remove_saved_sources(self):
        for directory in self.saved_sources() + self.saved_sources("shop"):
            shutil.rmtree(directory)

    def configure(self, port, tables, settings=""):
        lines = [settings, "[[source]]", f'url = "{url_of(port)}"']
        for table in tables:
            lines += ["[[source.table]]", *(f"{key} = {json.dumps(table[key])}" for key in table)]
        self.file.write_text("\n".join(lines))

    def triggers(self):
        return run([WEFT, "source", "sql", "-c", self.file]).stdout

    def worker(self, source, **variables):
        process = self.enter_context(worker(self.directory, source, **self.env | variables))
        assert process("weft.ready(60)"), process("weft.status()")
        return process

    def follow(self, **variables):
        log = self.directory / f"follow{next(self._numbers)}.log"
        options = {"cwd": self.directory, "env": self.env | variables, "start_new_session": True}
        # Pytest shows this for a test that fails.
        self.callback(lambda: print(log.read_text()))
        with log.open("w") as stderr:
            process = self.enter_context(running(FOLLOW, stderr=stderr, **options))
        self.callback(process.wait, TIMEOUT_S)
        self.callback(process.terminate)
        follower = Follower(process, log)
        eventually(lambda: bool(follower.agents()) or process.poll() is not None)
        return follower

"""Runs a shop, sends requests to chosen workers, and records what each step of a test costs."""

import contextlib
import http.client
import json
import os
import signal
import sys
from collections import Counter
from dataclasses import dataclass, field
from http.cookies import SimpleCookie
from urllib.parse import urlencode

from apps.servers import APPS, GUNICORN_FLAGS, HOST, fetch, supervised, wait_for_port
from support import TIMEOUT_S, reserve_ports, run

# With only two, the one process that must confirm an invalidation would be the only other one.
WORKERS = [0, 1, 2]
# The module that runs each shop's jobs.
JOBS = {"django": "django", "fastapi": "apps.fastapi_shop.jobs"}


@dataclass
class Reply:
    """A response without its date and its cookies' values, or the output of a job."""

    request: str
    text: str
    headers: dict[str, str] = field(default_factory=dict)
    cookies: list[str] = field(default_factory=list)
    # A part of the right `text`, which shows that the shop itself works.
    expected: str = ""


@dataclass
class Step:
    replies: list[Reply] = field(default_factory=list)
    # Of all processes, under names such as `prices.runs` and `prices.hits`.
    counts: Counter = field(default_factory=Counter)
    # How often PostgreSQL has run each statement, including BEGIN and COMMIT.
    statements: Counter = field(default_factory=Counter)
    # All that Weft has logged so far.
    warnings: list[str] = field(default_factory=list)


class Shop:
    """One shop with a database of its own. `postgres` is a connection to another database."""

    def __init__(self, framework, postgres, directory, *, has_weft):
        self._framework, self._postgres, self._directory = framework, postgres, directory
        self._has_weft, self._step = has_weft, Step()
        self._ports = [reserve_ports() for _ in WORKERS]
        self._database = f"{framework}_{'with' if has_weft else 'without'}_weft"
        self._env = {k: v for k, v in os.environ.items() if not k.startswith(("WEFT_", "PG"))} | {
            "DJANGO_SETTINGS_MODULE": "apps.django_shop.settings",
            "PGDATABASE": self._database,
            "PGHOST": HOST,
            "PGPORT": str(postgres.info.port),
            "PGSSLMODE": "disable",
            "PGUSER": postgres.info.user,
            "WEFT_RUNTIME_DIR": str(directory),
        }
        if not has_weft:
            paths = [str(APPS / "shops/without_weft"), os.environ.get("PYTHONPATH")]
            self._env["PYTHONPATH"] = os.pathsep.join(filter(None, paths))

    def record(self, scripts):
        """Starts the shop, calls each script with it, and returns the step of each."""
        self._postgres.execute(f"CREATE DATABASE {self._database}")
        self.run_job("create_shop", expect="")
        with contextlib.ExitStack() as stack:
            start = self._gunicorn if self._framework == "django" else self._uvicorn
            for process, port in zip(start(stack), self._ports, strict=True):
                wait_for_port(process, port)
            return {script: self._record(script) for script in scripts}

    def request(self, worker, path, data=None, *, expect, cookies=None):
        """Sends a GET, or a POST of `data`. `cookies` is a visitor's jar, which it updates."""
        cookies = {} if cookies is None else cookies
        method, body, headers = "GET" if data is None else "POST", None, {}
        if data is not None and self._framework == "django":
            body, headers["Content-Type"] = urlencode(data), "application/x-www-form-urlencoded"
            headers["X-CSRFToken"] = cookies.setdefault("csrftoken", "x" * 32)
        elif data is not None:
            body, headers["Content-Type"] = json.dumps(data), "application/json"
        headers["Cookie"] = "; ".join(map("=".join, cookies.items()))
        connection = http.client.HTTPConnection(HOST, self._ports[worker], TIMEOUT_S)
        with contextlib.closing(connection):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            text = f"{response.status} {response.read().decode()}"
        reply = Reply(f"{method} {path} at worker {worker}", text, expected=expect)
        for name, value in response.getheaders():
            if name.lower() == "set-cookie":
                [cookie] = SimpleCookie(value).values()
                cookies[cookie.key] = cookie.value
                reply.cookies.append(cookie.key)
            elif name.lower() not in ("date", "expires"):
                reply.headers[name.lower()] = value
        self._step.replies.append(reply)
        return reply

    def run_job(self, name, *, expect):
        code = "from apps.shops.instruments import run_job; run_job()"
        command = [sys.executable, "-c", code, JOBS[self._framework], name]
        *output, report = run(command, cwd=APPS.parent, env=self._env).stdout.splitlines()
        self._step.replies.append(Reply(name, "\n".join(output), expected=expect))
        self._add(self._step, report)

    def _record(self, script):
        self._step, before = Step(), Step()
        self._add_totals(before)
        script(self)
        self._add_totals(self._step)
        self._step.counts -= before.counts
        self._step.statements -= before.statements
        return self._step

    def _add_totals(self, step):
        # A worker responds once it has joined, and has finished its earlier requests.
        for port in self._ports:
            status, body = fetch(port, "GET", "/counts")
            assert status == 200, body
            self._add(step, body)
        query = """
            SELECT query, calls FROM pg_stat_statements JOIN pg_database ON dbid = oid
            WHERE datname = %s
        """
        for statement, calls in self._postgres.execute(query, [self._database]):
            step.statements[statement] += calls

    def _add(self, step, report):
        report = json.loads(report)
        assert report["has_weft"] == self._has_weft
        step.counts.update(report["counts"])
        step.warnings += report["warnings"]

    def _gunicorn(self, stack):
        flags = [*GUNICORN_FLAGS, f"--workers={len(WORKERS)}", "--preload"]
        flags += ["--config=python:apps.postgres.gunicorn_config"]
        flags += [f"--bind={HOST}:{port}" for port in self._ports]
        command = ["gunicorn", *flags, "apps.shops.instruments:django_app()"]
        return [stack.enter_context(self._server("gunicorn", command))] * len(WORKERS)

    def _uvicorn(self, stack):
        # The workers of one uvicorn share a port, so each gets a server, as behind a proxy.
        command = ["uvicorn", f"--host={HOST}", "--lifespan=off", "--no-access-log", "--factory"]
        command += ["apps.shops.instruments:fastapi_app"]
        servers = (self._server(port, [*command, f"--port={port}"]) for port in self._ports)
        return list(map(stack.enter_context, servers))

    def _server(self, name, command):
        return supervised(
            self._directory / f"{name}.log",
            [sys.executable, "-m", *command],
            # After SIGTERM, uvicorn's exit status would be that signal.
            stop=lambda it: it.send_signal(signal.SIGTERM if name == "gunicorn" else signal.SIGINT),
            cwd=APPS.parent,
            env=self._env,
        )

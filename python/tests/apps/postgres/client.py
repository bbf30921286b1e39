"""Runs a service under gunicorn, sends requests to chosen workers, and records their history."""

import contextlib
import dataclasses
import itertools
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from apps.postgres.checker import Exchange
from apps.postgres.protocol import NO_REPEAT, Gate, Key, Request
from apps.servers import APPS, GUNICORN_FLAGS, HOST, fetch, supervised, wait_for_port
from support import eventually, reserve_ports

WORKERS = [0, 1, 2]
# Only the last worker is killed, because a replacement starts with no stale entries.
*SURVIVORS, VICTIM = WORKERS

THREADS = "--worker-class=gthread --threads=3"
SERVICES = {
    "django": f"{THREADS} apps.postgres.django_service",
    "django-atomic-requests": f"{THREADS} --env=ATOMIC_REQUESTS=1 apps.postgres.django_service",
    "psycopg": f"{THREADS} apps.postgres.psycopg_service",
    "sqlalchemy": f"{THREADS} apps.postgres.sqlalchemy_service",
    "sqlalchemy-async": "--worker-class=asgi --asgi-lifespan=off apps.postgres.async_service",
}


@contextlib.contextmanager
def gunicorn(name, database, directory):
    """Yields the port of each worker."""
    ports = [reserve_ports() for _ in WORKERS]
    command = [sys.executable, "-m", "gunicorn", *GUNICORN_FLAGS, f"--workers={len(ports)}"]
    command += ["--preload", "--config=python:apps.postgres.gunicorn_config"]
    command += [*(f"--bind={HOST}:{port}" for port in ports), *SERVICES[name].split()]
    env = {name: value for name, value in os.environ.items() if not name.startswith("WEFT_")} | {
        "WEFT_RUNTIME_DIR": str(directory),
        "PRIMARY_PORT": str(database.primary.info.port),
        "STANDBY_PORT": str(database.standby.info.port),
    }
    with supervised(directory / "server.log", command, cwd=APPS.parent, env=env) as process:
        wait_for_port(process, ports[-1])
        yield ports


class Client:
    def __init__(self, ports, database, directory):
        self._ports, self._database = ports, database
        self._directory, self._numbers = directory, itertools.count()
        self.history = []

    def new_key(self, delay_s=NO_REPEAT, server="primary"):
        return Key(next(self._database.unused_ids), delay_s, server)

    def new_gate(self):
        return Gate(self._directory / f"gate{next(self._numbers)}")

    def send(self, worker, request):
        body, sent_at = json.dumps(dataclasses.asdict(request)).encode(), time.monotonic()
        try:
            status, body = fetch(self._ports[worker], "POST", "/", body)
        except ConnectionResetError:
            assert request.fault == "kill", "the worker has crashed"
            reply = {"outcome": "killed"}
        else:
            assert status == 200, body
            reply = json.loads(body)
        self.history.append(exchange := Exchange(request, sent_at, time.monotonic(), reply))
        if request.fault in {"cancel", "disconnect"}:
            assert exchange.outcome == "error"
        else:
            assert exchange.outcome != "error", reply["traceback"]
        return exchange

    @contextlib.contextmanager
    def paused(self, worker, request, gate):
        """Runs the block while a request waits at `gate`. Yields the future of its exchange."""
        with ThreadPoolExecutor(1) as thread:
            future = thread.submit(self.send, worker, request)
            try:
                eventually(lambda: gate.is_reached() or future.done())
                assert gate.is_reached(), future.result()
                yield future
            finally:
                gate.open()
                future.result()

    def read(self, keys, workers=WORKERS, isolation=None):
        request = Request([("read", key) for key in keys], isolation)
        return [read for worker in workers for read in self.send(worker, request).reads()]

    def fill(self, keys, workers=WORKERS, isolation=None, since=0):
        """Reads until every result is a hit that was loaded after `since`, and returns them."""
        reads = []

        def unfilled():
            reads[:] = self.read(keys, workers, isolation)
            return [read for read in reads if not read.is_hit or read.loaded_at < since]

        eventually(unfilled, [])
        return reads

    def stale(self, keys, workers=WORKERS):
        """Returns the hits that differ from the primary."""
        latest = {key: self._database.committed(key.id)[-1] for key in keys}
        return [read for read in self.fill(keys, workers) if read.value != latest[read.key]]

    def wait_until_fresh(self, keys):
        def stale():
            if reads := self.stale(keys):
                # A repeat takes seconds, so faster polling would only waste CPU time.
                time.sleep(0.1)
            return reads

        eventually(stale, [])

"""Starts real servers with the service, and sends them batches of concurrent requests."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import celery
import redis

from support import POLL_INTERVAL_S, TIMEOUT_S, eventually, reserve_ports

APPS = Path(__file__).parent
HOST = "127.0.0.1"
WORKERS = 3
CLIENTS = 6
# Without these, a busy machine could make gunicorn kill a worker, and tests would share a socket.
GUNICORN_FLAGS = [f"--timeout={TIMEOUT_S}", "--no-control-socket"]
UWSGI_FLAGS = [
    "--master",
    "--die-on-term",
    "--need-app",
    "--disable-logging",
    "--min-worker-lifetime=1",
    # A worker misses the signal to stop if it arrives while that worker starts.
    "--worker-reload-mercy=30",
]


@dataclass
class Server:
    """A running server. It exits normally at the end of the block that started it."""

    process: subprocess.Popen
    # Takes a list of requests, and returns their replies in that order.
    perform: Callable[[list], list]
    # The service has separate entries for its function and for its coroutine.
    is_async: bool = False


@contextlib.contextmanager
def supervised(log, command, stop=subprocess.Popen.terminate, cwd=APPS, **options):
    """Runs a process, stops it normally after the block, and leaves none of its descendants."""
    with (
        log.open("w") as output,
        subprocess.Popen(
            command,
            cwd=cwd,
            text=True,
            start_new_session=True,
            **{"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output} | options,
        ) as process,
    ):
        try:
            yield process
            stop(process)
            assert process.wait(TIMEOUT_S) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            # Pytest shows this for a test that fails.
            print(text := log.read_text())
    for symptom in ("SIGSEGV", "SIGABRT", "Segmentation", "panicked", "exiting with invalidations"):
        assert symptom not in text


def wait_for_port(process, port):
    def is_listening():
        assert process.poll() is None, "the server has exited"
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    eventually(is_listening)


def fetch(port, method, path, body=None):
    """Returns a response's status and body."""
    with contextlib.closing(http.client.HTTPConnection(HOST, port, TIMEOUT_S)) as connection:
        connection.request(method, path, body, {"Connection": "close"})
        response = connection.getresponse()
        return response.status, response.read()


@contextlib.contextmanager
def gunicorn(directory, flags="", module="service"):
    port = reserve_ports()
    command = [sys.executable, "-m", "gunicorn", f"--bind={HOST}:{port}", *GUNICORN_FLAGS]
    with _http_server(directory, [*command, *flags.split(), f"{module}:wsgi"], port) as server:
        yield server


@contextlib.contextmanager
def uwsgi(directory, flags="", module="service"):
    port = reserve_ports()
    command = ["uwsgi", f"--http-socket={HOST}:{port}", f"--virtualenv={sys.prefix}", *UWSGI_FLAGS]
    command += [*flags.split(), f"--module={module}:wsgi"]
    with _http_server(directory, command, port) as server:
        yield server


@contextlib.contextmanager
def uvicorn(directory, flags="", health_timeout_s=TIMEOUT_S):
    port = reserve_ports()
    command = ["uvicorn", f"--host={HOST}", f"--port={port}", "--lifespan=off", "--no-access-log"]
    command += [f"--timeout-worker-healthcheck={health_timeout_s}", *flags.split(), "service:asgi"]
    with _http_server(directory, [sys.executable, "-m", *command], port) as server:
        server.is_async = True
        yield server


@contextlib.contextmanager
def celery_prefork(directory, flags=""):
    port = reserve_ports()
    url = f"redis://{HOST}:{port}"
    broker = ["redis-server", "--bind", HOST, "--port", str(port), "--save", ""]
    command = [sys.executable, "-m", "celery", "--app=tasks", "worker", "--pool=prefork"]
    command += [f"--concurrency={WORKERS}", "--without-mingle", "--without-gossip", *flags.split()]
    with contextlib.ExitStack() as stack:
        enter = stack.enter_context
        wait_for_port(enter(supervised(directory / "redis.log", broker, cwd=directory)), port)
        env = os.environ | {"BROKER_URL": url}
        process = enter(supervised(directory / "server.log", command, env=env))
        client = enter(celery.Celery(broker=url, set_as_current=False))
        replies = enter(redis.Redis.from_url(url, socket_timeout=2 * TIMEOUT_S))

        def perform(requests):
            names = [uuid.uuid4().hex for _ in requests]
            for request, name in zip(requests, names, strict=True):
                client.send_task("perform", (request, name))
            return [json.loads(replies.blpop([name], TIMEOUT_S)[1]) for name in names]

        yield Server(process, perform)


@contextlib.contextmanager
def pool(directory, arguments):
    with supervised(
        directory / "server.log",
        [sys.executable, "pools.py", *arguments.split()],
        stop=lambda process: process.stdin.close(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:

        def perform(requests):
            print(json.dumps(requests), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield Server(process, perform)


@contextlib.contextmanager
def _http_server(directory, command, port):
    command = [*command, f"--workers={WORKERS}"]
    with (
        ThreadPoolExecutor(CLIENTS) as clients,
        supervised(directory / "server.log", command) as process,
    ):
        wait_for_port(process, port)
        yield Server(process, lambda requests: list(clients.map(partial(_get, port), requests)))


def _get(port, request):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            status, body = fetch(port, "GET", "/{}/{}/{}".format(*request))
        except (ConnectionResetError, BrokenPipeError):
            # A worker that is stopping closes the connections that it has not read yet.
            assert time.monotonic() < deadline, f"no response to {request}"
            time.sleep(POLL_INTERVAL_S)
        else:
            assert status == 200, body
            return json.loads(body)

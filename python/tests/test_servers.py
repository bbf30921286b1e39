"""Runs one service in real servers and process pools, and checks its reads and invalidations."""

import contextlib
import signal
from functools import partial
from pathlib import Path

import pytest

from apps.checker import History, StaleReadError, is_hit
from apps.servers import APPS, WORKERS, celery_prefork, gunicorn, pool, uvicorn, uwsgi
from support import TIMEOUT_S, eventually, worker

# Each of these keys is written once, so that no later invalidation can conceal a lost one.
KEYS = [f"key{number}" for number in range(12)]
START_METHODS = ["fork", "spawn", "forkserver"]
GTHREAD = "--worker-class=gthread --threads=4"
GEVENT = "--worker-class=gevent"

OBSERVER = """
    import asyncio
    import service

    def read(keys, is_async):
        requests = [("join_and_read", key, 0) for key in keys]
        if is_async:
            return [asyncio.run(service.perform_async(request)) for request in requests]
        return [service.perform(request) for request in requests]
"""

STEADY = {
    "gunicorn-sync": gunicorn,
    "gunicorn-gevent": partial(gunicorn, flags=GEVENT),
    **{f"executor-{it}": partial(pool, arguments=f"executor {it}") for it in START_METHODS},
}
RECYCLING = {
    "gunicorn-preload": partial(gunicorn, flags="--preload --max-requests=30"),
    "gunicorn-warm-master": partial(
        gunicorn, flags="--preload --max-requests=30", module="warm_service"
    ),
    "gunicorn-gthread": partial(gunicorn, flags=f"{GTHREAD} --max-requests=50"),
    "gunicorn-gevent-warm-master": partial(
        gunicorn, flags=f"{GEVENT} --preload --max-requests=50", module="warm_service"
    ),
    "uwsgi-warm-master": partial(uwsgi, flags="--max-requests=50", module="warm_service"),
    "uwsgi-threads": partial(uwsgi, flags="--threads=2 --max-requests=50"),
    # If a worker exits during a health check, uvicorn replaces it only after the check's timeout.
    "uvicorn": partial(uvicorn, flags="--limit-max-requests=70", health_timeout_s=5),
    "celery": partial(celery_prefork, flags="--max-tasks-per-child=70"),
    **{f"pool-{it}": partial(pool, arguments=f"pool {it} 50") for it in START_METHODS},
}
RELOADING = {
    "gunicorn-gthread": partial(gunicorn, flags=GTHREAD),
    "gunicorn-warm-master": partial(gunicorn, flags="--preload", module="warm_service"),
    "gunicorn-gevent": partial(gunicorn, flags=GEVENT),
    "uvicorn": uvicorn,
    "uwsgi-warm-master": partial(uwsgi, module="warm_service"),
}
# Each worker's first use of the cache is an invalidation, after which it exits.
SINGLE_USE = {
    "gunicorn": partial(gunicorn, flags="--preload --max-requests=1"),
    "celery": partial(celery_prefork, flags="--max-tasks-per-child=1"),
    **{f"pool-{it}": partial(pool, arguments=f"pool {it} 1") for it in START_METHODS},
}


class Observer:
    """A process that outlives the server, and caches the keys that its workers change.

    It joins only in `write_through`, so that the workers have to keep their mesh alive until then.
    """

    def __init__(self, process, companion):
        self._process, self._companion, self._is_async = process, companion, False

    def write_through(self, server, operation="write"):
        """Has the server change each cached key without `flush`. Returns the writers' IDs."""
        self._is_async = server.is_async
        # A mesh's first process may empty its cache when it meets a second, concealing a loss.
        assert self._companion(f"weft.ready({TIMEOUT_S})")
        self._read([*KEYS, "untouched"])
        self._companion.exit()
        assert all(is_hit(read) and read["version"] == 0 for read in self._read(KEYS))
        # The service invalidates odd versions by key, and even ones by tag.
        writes = [(operation, key, version) for version, key in enumerate(KEYS, start=1)]
        return {reply["pid"] for reply in server.perform(writes)}

    def stale_keys(self):
        reads = self._read(KEYS)
        return [key for key, read in zip(KEYS, reads, strict=True) if read["version"] == 0]

    def check(self):
        eventually(self.stale_keys, [])
        assert is_hit(*self._read(["untouched"])), "the observer has emptied its whole cache"

    def _read(self, keys):
        return self._process(f"read({keys}, {self._is_async})")


def thread_names(tasks):
    for task in tasks.iterdir():
        # The thread may have ended.
        with contextlib.suppress(OSError):
            yield (task / "comm").read_text()


def each(servers):
    return pytest.mark.parametrize("start", servers.values(), ids=servers)


@pytest.fixture(autouse=True)
def _truth(tmp_path, monkeypatch):
    (truth := tmp_path / "truth").mkdir()
    for key in [*KEYS, "hot", "untouched"]:
        (truth / key).write_text("0")
    monkeypatch.setenv("TRUTH_DIR", str(truth))


@pytest.fixture
def observer(tmp_path):
    with (
        worker(tmp_path, OBSERVER, PYTHONPATH=APPS) as process,
        worker(tmp_path, "import weft_mesh as weft\n") as companion,
    ):
        yield Observer(process, companion)


@each(STEADY)
def test_workers_are_coherent(start, observer, tmp_path):
    with start(tmp_path) as server:
        History(server).run()
        observer.write_through(server)
    observer.check()


@each(RECYCLING)
def test_recycled_workers_are_coherent(start, observer, tmp_path):
    with start(tmp_path) as server:
        history = History(server)
        # With more witnesses than workers, at least one is a replacement.
        history.run(until=lambda: len(history.witnesses()) > WORKERS)
        observer.write_through(server)
    observer.check()


@each(RELOADING)
def test_workers_are_coherent_during_reload(start, observer, tmp_path):
    with start(tmp_path) as server:
        history = History(server)
        history.run(until=lambda: len(history.pids()) == WORKERS)
        old_workers = history.pids()
        if server.process.args[0] == "uwsgi":
            # Its master leaves the mesh, because a reload closes all of its descriptors.
            tasks = Path(f"/proc/{server.process.pid}/task")
            eventually(lambda: "weft-python\n" in thread_names(tasks), False)
        server.process.send_signal(signal.SIGHUP)
        history.run(ignoring=old_workers)
        observer.write_through(server)
    observer.check()


@each(SINGLE_USE)
def test_exit_after_first_invalidation_loses_none(start, observer, tmp_path):
    with start(tmp_path) as server:
        assert len(observer.write_through(server)) == len(KEYS)
    observer.check()


def test_uwsgi_exit_hooks_can_invalidate(observer, tmp_path):
    # uWSGI runs Python's hooks after the C library has destroyed the thread's local variables.
    with uwsgi(tmp_path, "--exit-on-reload") as server:
        observer.write_through(server, "write_at_exit")
        # After SIGTERM, it skips the hooks of a worker that has not quite finished its request.
        server.process.send_signal(signal.SIGHUP)
        server.process.wait(TIMEOUT_S)
    observer.check()


def test_checker_detects_workers_in_separate_meshes(tmp_path):
    config = tmp_path / "separate.py"
    config.write_text(
        "import os\n"
        "def post_fork(server, worker):\n"
        "    os.environ['WEFT_CLUSTER'] = f'alone-{os.getpid()}'\n"
    )
    with gunicorn(tmp_path, f"--config={config}") as server, pytest.raises(StaleReadError):
        History(server).run()


def test_observer_detects_lost_invalidations(observer, tmp_path, monkeypatch):
    monkeypatch.setenv("WEFT_CLUSTER", "other")
    with gunicorn(tmp_path, "--preload") as server:
        observer.write_through(server)
    assert observer.stale_keys() == KEYS

"""The collector, in single processes and under gunicorn."""

import contextlib
import fcntl
import os
import shutil
import sys
from collections import Counter
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from apps.servers import APPS, WORKERS, gunicorn
from support import eventually, run, worker

SOURCE = """
    import _thread, os
    import weft_mesh as weft
    from counted import metrics, numbers, square
    assert weft.ready(60)

    def in_child(function):
        if not (pid := os.fork()):
            function(), weft.close(), os._exit(0)
        return os.waitpid(pid, 0)[1]
"""
VARIABLE = "PROMETHEUS_MULTIPROC_DIR"
SQUARE = ("numbers", "counted.square")
NEAR = ("django.shared", "")
KINDS = {
    "sync": "",
    "gthread": "--worker-class=gthread --threads=4",
    "gevent": "--worker-class=gevent",
    "uvicorn": "--worker-class=uvicorn.workers.UvicornWorker",
}

in_both_modes = pytest.mark.parametrize("mode", ["plain", "multiprocess"], indirect=True)


@pytest.fixture(autouse=True)
def mode(request, tmp_path, monkeypatch):
    monkeypatch.setenv("STORE_DIR", str(tmp_path / "store"))
    monkeypatch.delenv(VARIABLE, raising=False)
    if getattr(request, "param", None) == "multiprocess":
        (tmp_path / "metrics").mkdir()
        monkeypatch.setenv(VARIABLE, str(tmp_path / "metrics"))


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda source=SOURCE, **variables: stack.enter_context(
            worker(tmp_path, source, PYTHONPATH=APPS, **variables)
        )


def counts_in(text):
    """Returns the counts that are not zero, by cache, function, name and any reason."""
    counts = Counter()
    for family in text_string_to_metric_families(text):
        for name, labels, value, *_ in family.samples if "weft" in family.name else ():
            assert (family.type, name) == ("counter", f"{family.name}_total")
            short = family.name.removeprefix("weft_python_")
            key = (labels.pop("cache"), labels.pop("function"), short, *labels.values())
            assert key not in counts
            counts[key] = value
    return +counts


def of_square(process):
    return {key[2:]: it for key, it in counts_in(process("metrics()")).items() if key[:2] == SQUARE}


def files():
    return sorted(Path(os.environ["WEFT_RUNTIME_DIR"]).glob("*/*.metrics/*"))


class Traffic:
    """Sends calls to a server, and checks that no counter ever falls, as `rate` requires."""

    def __init__(self, server):
        self._server, self._last, self.calls, self.pids = server, Counter(), 0, set()

    def call(self, count):
        self.pids |= {it["pid"] for it in self._server.perform(count * [("call", 0, 0)])}
        self.calls += count

    def scrape(self):
        counts = counts_in(self._server.perform([("metrics", 0, 0)])[0]["text"])
        assert counts >= self._last
        self._last = counts
        return counts

    def check(self, warmed=0):
        calls, loads = self.calls + warmed, len(self.pids) + warmed
        expected = {
            (*SQUARE, "hits"): calls - loads,
            (*SQUARE, "misses"): loads,
            (*SQUARE, "fills"): loads,
            (*NEAR, "misses"): calls,
            (*NEAR, "not_stored", "absent"): calls,
        }
        eventually(self.scrape, +Counter(expected))
        for reply in self._server.perform(4 * WORKERS * [("metrics", 0, 0)]):
            assert counts_in(reply["text"]) == self._last


@in_both_modes
@pytest.mark.parametrize("flags", ["", "--preload"])
@pytest.mark.parametrize("kind", KINDS)
def test_gunicorn_reports_the_calls_of_all_workers(tmp_path, kind, flags):
    with gunicorn(tmp_path, f"{KINDS[kind]} {flags}", "counted") as server:
        traffic = Traffic(server)
        eventually(lambda: traffic.call(12) or len(traffic.pids), WORKERS)
        if flags:
            assert len(os.listdir(f"/proc/{server.process.pid}/task")) == 1  # noqa: PTH208
        traffic.check()


def test_gunicorn_counts_the_calls_of_a_master_with_gevent_once(tmp_path, monkeypatch):
    monkeypatch.setenv("IS_PATCHED", "1")
    monkeypatch.setenv("IS_WARMED", "1")
    with gunicorn(tmp_path, f"{KINDS['gevent']} --preload", "counted") as server:
        traffic = Traffic(server)
        traffic.call(12)
        traffic.check(warmed=1)
    assert "Traceback" not in (tmp_path / "server.log").read_text()


@pytest.mark.parametrize(
    ("kind", "mode"),
    [("sync", "plain"), ("gthread", "multiprocess"), ("gevent", "plain"), ("uvicorn", "plain")],
    indirect=["mode"],
)
def test_gunicorn_keeps_the_counts_of_recycled_workers(tmp_path, monkeypatch, kind):
    monkeypatch.setenv("IS_WARMED", "1")
    with gunicorn(tmp_path, f"{KINDS[kind]} --preload --max-requests=20", "counted") as server:
        traffic = Traffic(server)
        while len(traffic.pids) <= 2 * WORKERS:
            traffic.call(12)
            traffic.scrape()
        traffic.check(warmed=1)
    assert "Traceback" not in (tmp_path / "server.log").read_text()


@in_both_modes
def test_counts_include_a_process_that_has_only_hits_and_is_then_idle(start):
    busy, scraper = start(), start()
    busy("square(1)")
    eventually(lambda: of_square(scraper), {("misses",): 1, ("fills",): 1})
    busy("square(1), square(1)")
    eventually(lambda: of_square(scraper), {("hits",): 2, ("misses",): 1, ("fills",): 1})


def test_counts_include_bypasses_while_caching_is_off(start):
    process = start(WEFT_CACHING="off")
    process("square(1)")
    eventually(lambda: of_square(process), {("bypasses",): 1, ("not_stored", "off"): 1})


def test_counts_survive_close_fork_and_exit_without_a_file_each(start):
    process, scraper = start(), start()
    process("square(1), square(1), weft.close()")
    eventually(lambda: process("_thread._count()"), 0)
    process("weft.ready(60), square(1), square(1)")
    for _ in range(3):
        assert process("in_child(lambda: (weft.ready(60), square(1)))") == 0
    process.exit()
    assert of_square(scraper) == {("hits",): 2, ("misses",): 5, ("fills",): 5}
    assert len(files()) <= 2


def test_write_passes_over_a_file_that_a_stopped_process_holds(start):
    process = start()
    process("square(1), weft.close()")
    with files()[0].open() as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        process("weft.ready(60), square(1), weft.close()")
        assert (of_square(process)["misses",], len(files())) == (2, 2)


def test_write_that_fails_warns_and_is_repeated(start, tmp_path):
    process = start(**{VARIABLE: tmp_path / "late"})
    assert process("square(2)") == 4
    eventually(lambda: "cannot write the counts for Prometheus" in process.log())
    (tmp_path / "late").mkdir()
    eventually(lambda: of_square(process), {("misses",): 1, ("fills",): 1})


def test_write_creates_a_removed_directory_again(start):
    process = start()
    process("square(1), weft.close()")
    shutil.rmtree(files()[0].parents[1])
    process("weft.ready(60), square(1), weft.close()")
    assert of_square(process) == {("misses",): 1, ("fills",): 1}


@pytest.mark.parametrize("mode", ["multiprocess"], indirect=True)
def test_collector_adds_no_duplicates_in_multiprocess_mode(start):
    process = start()
    process("square(1), weft.close()")
    assert process("__import__('counted').Collector().collect()") == []
    assert of_square(process)["misses",] == 1


def test_counts_are_those_of_one_application(start):
    process, other = start(), start(WEFT_CLUSTER="other")
    process("square(1), weft.close()")
    assert (of_square(process)["misses",], of_square(other)) == (1, {})


def test_collector_needs_no_cache_in_its_process(start):
    source = """
        import prometheus_client, weft_mesh as weft, weft_mesh.prometheus
        prometheus_client.REGISTRY.register(weft.prometheus.Collector())
    """
    process, scraper = (start(source, WEFT_CLUSTER="") for _ in range(2))
    process("weft.ready(60), weft.Cache('late').get_or_load('k', int), weft.close()")
    assert counts_in(scraper("prometheus_client.generate_latest().decode()"))["late", "", "fills"]


def test_import_after_the_last_miss_still_reports_hits(start):
    source = """
        import weft_mesh as weft
        cache = weft.Cache("early")
        assert weft.ready(60)
        cache.get_or_load("k", int)
        from counted import metrics
        cache.get("k")
    """
    process = start(source)
    eventually(lambda: counts_in(process("metrics()"))["early", "", "hits"], 1)


def test_import_names_the_missing_extra_and_is_optional():
    source = """if True:
        import sys, weft_mesh
        assert not [it for it in sys.modules if "prometheus" in it]
        sys.modules["prometheus_client"] = None
        try:
            import weft_mesh.prometheus
        except ImportError as error:
            print(error)
    """
    assert "pip install 'weft-mesh[prometheus]'" in run([sys.executable, "-c", source]).stdout

"""Forks and exits: nothing is lost, stale, crashed or left hanging."""

import sys

import pytest

import weft_mesh as weft
from support import eventually, run

PRELUDE = """
import atexit, os, signal, sys, threading, warnings
warnings.simplefilter("ignore", DeprecationWarning)
late = []
atexit.register(lambda: [call() for call in late])
import weft_mesh as weft
cache = weft.Cache("lifecycle")
"""
cache = weft.Cache("lifecycle")


def script(source):
    return run([sys.executable, "-c", PRELUDE + source])


@pytest.mark.parametrize(
    "source",
    [
        "cache.invalidate('key')",
        "cache.invalidate('key'); os._exit(0)",
        "weft.ready(); late.append(lambda: cache.invalidate('key'))",
        "threading.Thread(target=cache.invalidate, args=['key']).start()",
        "import asyncio; asyncio.run(cache.invalidate_async('key'))",
        "weft.ready(); os.wait() if os.fork() else (cache.invalidate('key'), os._exit(0))",
    ],
)
def test_exit_loses_no_invalidation(source):
    # The first process to join makes a peer flush, which would hide a loss.
    assert weft.ready()
    script("cache.invalidate('other')")
    cache.get_or_load("key", int), cache.get_or_load("kept", int)
    script(source)
    eventually(lambda: cache.get("key"), None)
    assert cache.get("kept") == 0


def test_import_and_decoration_start_no_thread():
    result = script("cache.cached(lambda a: a); print(len(os.listdir('/proc/self/task')))")
    assert result.stdout == "1\n"


def test_fork_during_loads_gives_a_child_that_caches_afresh():
    result = script("""
def churn():
    for number in iter(object, None):
        cache.get_or_load(id(number) % 50, object)
        cache.invalidate(id(number) % 50)
entered = threading.Event()
def stuck():
    entered.set()
    threading.Event().wait()
for target in (churn, lambda: cache.get_or_load("stuck", stuck)):
    threading.Thread(target=target, daemon=True).start()
entered.wait()
for _ in range(20):
    cache.get_or_load("key", lambda: "parent")
    if not (child := os.fork()):
        assert cache.get("key") is None
        assert weft.ready(60)
        assert cache.get_or_load("stuck", lambda: "child") == "child"
        assert weft.status().name.endswith("-1")
        sys.exit()
    print(os.waitpid(child, 0)[1], end="")
""")
    assert result.stdout == "0" * 20, result.stderr


@pytest.mark.parametrize("attempt", range(5))
def test_exit_during_loads_and_finalizers_is_clean(attempt):
    # Before 3.14, CPython itself can crash at exit after a daemon thread has asked for the GIL. The
    # long interval prevents that, and the sleeps switch threads in loaders and destructors.
    result = script(f"""
import time
if sys.version_info < (3, 14):
    sys.setswitchinterval(1000)
class Value:
    def __init__(self):
        time.sleep(0.0001)
    def __del__(self, get=cache.get, sleep=time.sleep):
        sleep(0.0001)
        get("key")
busy = threading.Barrier(4)
def churn():
    for number in range(10**9):
        cache.get_or_load(number, Value)
        cache.invalidate(number)
        if number == {attempt} * 50:
            busy.wait()
for _ in range(3):
    threading.Thread(target=churn, daemon=True).start()
busy.wait()
last = Value()
""")
    assert result.stderr == ""


@pytest.mark.parametrize(
    "call",
    [
        "cache.cached(lambda: spin())()",
        "cache.cached(key=spin)(dict)()",
        "cache.cached(key='{it.attribute}')(lambda it: 0)(Slow)",
        "Slow().method()",
        "[weft.Cache('copies', copy=True).get_or_load(0, Copied) for _ in range(2)]",
        "[(cache.get_or_load(0, Slow) and 0, cache.clear()) for _ in range(10**9)]",
    ],
)
def test_exit_while_a_daemon_thread_is_in_application_code_is_clean(call):
    result = script(f"""
import time
entered = threading.Event()
def spin(*_):
    while threading.current_thread().daemon:
        entered.set()
        time.sleep(0.0001)
class Slow(metaclass=type("Meta", (type,), dict(attribute=property(spin)))):
    method, __del__ = cache.cached(key="method")(lambda self: 0), spin
class Copied:
    __reduce__ = lambda self: (spin, ())
class Last:
    # Gives the thread time to ask for the GIL while the interpreter exits.
    __del__ = lambda self, sleep=time.sleep: sleep(0.05)
sys.modules["last"] = Last()
threading.Thread(target=lambda: {call}, daemon=True).start()
entered.wait()
""")
    assert "panicked" not in result.stderr


def test_exit_while_a_native_call_collects_garbage_is_clean():
    result = script("""
import gc, time
assert weft.ready()
cache.get_or_load("key", int)
entered, exiting = threading.Event(), threading.Event()
atexit.register(exiting.set)
def pause(*_):
    if getattr(sys._getframe().f_back, "f_code", None) is churn.__code__:
        entered.set(), exiting.wait()
        for _ in range(20):
            time.sleep(0.001)
def churn(reserve=cache._table.store.reserve, kept=[]):
    gc.callbacks.append(pause), gc.set_threshold(1)
    while len(kept) < 1000:
        kept.append(reserve("key"))
class Last:
    __del__ = lambda self, sleep=time.sleep: sleep(0.05)
sys.modules["last"] = Last()
# Leaving at exit would give the collection time to end.
weft.close()
threading.Thread(target=churn, daemon=True).start()
entered.wait()
""")
    assert result.stderr == ""


def test_thread_that_still_has_a_closed_peer_leaves_its_successor_alone(new_cache):
    cache = new_cache()
    assert weft.ready()
    closed = weft._native.running_peer()
    weft.close()
    cache.get_or_load("key", int)
    cache._table.attach(closed)
    assert cache.get("key") == 0
    cache.invalidate("key")


def test_signals_reach_only_the_threads_of_the_application():
    # Python would run the handler late, or never interrupt the main thread's system call.
    result = script("""
import pathlib, re
for number in range(20_000):
    cache.get_or_load(number, list)
cache.invalidate(0), cache.clear(), weft.status()
for status in pathlib.Path("/proc/self/task").glob("*/status"):
    mask = int(re.search(r"SigBlk:\\s*(\\w+)", status.read_text())[1], 16)
    if not mask >> (signal.SIGTERM - 1) & 1:
        print(status.parent.name == str(os.getpid()))
""")
    assert result.stdout == "True\n"


def test_signal_handler_can_use_the_cache():
    result = script("""
calls = []
def handle(*_):
    calls.append(cache.get_or_load("key", int))
    cache.invalidate("key")
    signal.setitimer(signal.ITIMER_REAL, 0.0005 * (len(calls) < 200))
signal.signal(signal.SIGALRM, handle)
handle()
while len(calls) < 200:
    cache.get_or_load("key", int)
    cache.invalidate("key")
print(len(calls))
""")
    assert result.stdout == "200\n"

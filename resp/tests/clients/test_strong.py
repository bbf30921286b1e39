"""redis-py's lock in a strong database on three voters, while one of them is cut off."""

import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from agents import TIMEOUT_S, Agent, eventually
from network import Network

pytestmark = pytest.mark.netns

NAMES = "abc"
STRONG_DB = 1
# Longer than any test, so that only a release frees a lock.
LOCK_TIMEOUT_S = 3600
REFUSED = "refused"

Voters = tuple[Network, list[Agent]]


def connect(agent: Agent) -> redis.Redis:
    return redis.Redis(unix_socket_path=agent.socket, db=STRONG_DB, socket_timeout=TIMEOUT_S)


def attempt(action: Callable[[], object]) -> object:
    """Returns the result of `action`, or REFUSED if it failed without an effect."""
    try:
        return action()
    except redis.exceptions.TryAgainError:
        return REFUSED


def wait_for_group(agent: Agent) -> None:
    def is_served() -> bool:
        with contextlib.suppress(redis.ResponseError), connect(agent) as client:
            return bool(client.set("probe", 1))
        return False

    eventually(is_served)


@pytest.fixture(scope="module")
def voters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Voters]:
    directory = tmp_path_factory.mktemp("strong")
    with Network(len(NAMES)).create() as network, contextlib.ExitStack() as stack:
        agents = [Agent(n, directory, p) for n, p in zip(NAMES, network.prefixes, strict=True)]
        seeds = ",".join(f"{address}:7946" for address in network.addresses)
        for agent, address in zip(agents, network.addresses, strict=True):
            flags = ["--bind", f"{address}:7946", "--seed", seeds, "--insecure"]
            flags += ["--voters", ",".join(NAMES), "--strong-dir", str(directory / agent.name)]
            stack.enter_context(agent.run(*flags, "--resp-strong-databases", str(STRONG_DB)))
        for agent in agents:
            wait_for_group(agent)
        yield network, agents


def test_contended_counter_is_exact(voters: Voters) -> None:
    _, agents = voters

    def count(index: int) -> list[int]:
        with connect(agents[index % 2]) as client:
            return [client.incr("counter") for _ in range(10)]

    with ThreadPoolExecutor(50) as pool:
        numbers = [number for part in pool.map(count, range(50)) for number in part]
    assert sorted(numbers) == list(range(1, 501))


def test_lock_is_exclusive_through_a_partition(voters: Voters) -> None:
    network, agents = voters

    def lock(agent: Agent, name: str) -> redis.lock.Lock:
        return connect(agent).lock(name, timeout=LOCK_TIMEOUT_S, blocking=False)

    held = lock(agents[0], "held")
    assert held.acquire()
    with network.isolate(0):
        for agent in agents[1:]:
            wait_for_group(agent)
        assert not lock(agents[1], "held").acquire()
        # In a replicated database, both sides would get this lock.
        assert attempt(lock(agents[0], "free").acquire) == REFUSED
        taken = lock(agents[1], "free")
        assert taken.acquire()
        assert not lock(agents[2], "free").acquire()
        assert taken.extend(10)

    wait_for_group(agents[0])
    assert not lock(agents[0], "free").acquire()
    assert held.owned()
    held.release()
    taken.release()
    assert lock(agents[2], "held").acquire()
    assert lock(agents[0], "free").acquire()

"""Job queues with a worker on each agent, through a rolling restart.

Every tenth job fails once, and every hundredth has a payload and a result of 2 MB.
"""

import contextlib
import os
import sys
import zlib
from pathlib import Path

import pytest

from agents import NODE_SOURCES, Agent, eventually, output_of, reserve_port, running

BULLMQ = ["node", NODE_SOURCES / "bullmq-jobs.js"]
CELERY_WORKER = ["celery", "--quiet", "--app", "celery_jobs", "worker", "--pool", "solo"]
# The commands of the worker and of the producer.
QUEUES = {
    "bullmq": (BULLMQ, BULLMQ),
    "celery": (CELERY_WORKER, [sys.executable, "celery_jobs.py"]),
}


def line_of(number):
    payload = b"%04d" % number * (500_000 if number % 100 == 0 else 1)
    return f"done {number} {zlib.crc32(payload)}"


def connected_to(agent):
    return {"env": os.environ | {"QUEUE_URL": agent.url}, "cwd": Path(__file__).parent}


@pytest.mark.parametrize("queue", QUEUES)
def test_rolling_restart_loses_no_job(queue, tmp_path):
    worker, producer = QUEUES[queue]
    agents = {Agent(name, tmp_path): f"127.0.0.1:{reserve_port()}" for name in "ab"}
    log = tmp_path / "done"

    def start(agent):
        # On a busy machine, the `lan` profile could declare a live leader down.
        flags = ["--seed", ",".join(agents.values()), "--failure-detector", "wan"]
        lifetimes[agent].enter_context(agent.run("--bind", agents[agent], *flags))

    def wait_for_mesh():
        eventually(lambda: [agent.control.info()["weft_agents"] for agent in agents], [2, 2])
        eventually(lambda: sum(agent.control.info()["weft_is_leader"] for agent in agents), 1)

    def done():
        return set(log.read_text().splitlines())

    with contextlib.ExitStack() as stack, log.open("a") as output:
        lifetimes = {agent: stack.enter_context(contextlib.ExitStack()) for agent in agents}
        for agent in agents:
            start(agent)
        wait_for_mesh()
        for agent in agents:
            stack.enter_context(running(worker, stdout=output, **connected_to(agent)))
        first, second = sorted(agents, key=lambda agent: -agent.control.info()["weft_is_leader"])
        for base, restarted, other in [(0, first, second), (450, second, first)]:
            with running([*producer, str(base), str(base + 450)], **connected_to(other)) as adding:
                eventually(lambda base=base: len(done()) >= base + 20)
                restarted.shut_down()
                lifetimes[restarted].close()
                start(restarted)
                wait_for_mesh()
                assert adding.wait() == 0
        output_of([*producer, "900", "1000"], **connected_to(second))
        expected = set(map(line_of, range(1000)))
        # Celery looks for abandoned messages only every 100 seconds.
        eventually(lambda: done() ^ expected, set(), timeout_s=220)

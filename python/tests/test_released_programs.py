"""Runs the programs of 0.1.3's manual whose current versions belong to suites outside CI.

test_example.py and test_tutorial.py run the others, through the fixture `manual`.
"""

import contextlib
import json
import os
import sys
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest
import redis

from apps.postgres.database import new_primary, url_of
from apps.servers import GUNICORN_FLAGS, HOST, fetch, supervised, wait_for_port
from support import RELEASED, WEFT, code_blocks, eventually, reserve_ports, run, running, worker


@pytest.fixture
def redis_port() -> Iterator[int]:
    """Runs an agent, and yields its Redis port."""
    port = reserve_ports()
    flags = [f"--bind={HOST}:{reserve_ports()}", f"--resp={HOST}:{port}", "--http=off"]
    with running([WEFT, "agent", *flags], env={}) as agent:
        wait_for_port(agent, port)
        eventually(lambda: redis_cli(port, "GET", "absent"), "")
        yield port


def redis_cli(port: int, *command: str) -> str:
    return run(["redis-cli", "-h", HOST, "-p", str(port), *command]).stdout.strip()


def lookups(port: int) -> int:
    """Returns the number of reads that have reached the agent and found their key."""
    with redis.Redis(HOST, port) as client:
        return int(client.info("stats")["keyspace_hits"])


def reply(port: int, method: str, path: str) -> Any:
    status, body = fetch(port, method, path)
    assert status == HTTPStatus.OK, body
    return json.loads(body)


@contextlib.contextmanager
def gunicorn(logs: Path, example: str, *arguments: str, **variables: str) -> Iterator[int]:
    """Serves an example with one worker, so that a port stands for one cache."""
    port = reserve_ports()
    command = [sys.executable, "-m", "gunicorn", *GUNICORN_FLAGS, "--workers=1"]
    command += [f"--bind={HOST}:{port}", *arguments]
    log = logs / f"{port}.log"
    with supervised(log, command, cwd=RELEASED / example, env=os.environ | variables) as server:
        wait_for_port(server, port)
        yield port


def test_redis_guide_client_caches_until_the_key_changes(redis_port: int, tmp_path: Path) -> None:
    (source,) = code_blocks(RELEASED / "docs/guide/redis.md", "python")
    redis_cli(redis_port, "SET", "greeting", "hello")
    with worker(tmp_path, source.replace("6380", str(redis_port))) as process:
        assert process("client.get('greeting').decode()") == "hello"
        assert lookups(redis_port) == 1
        redis_cli(redis_port, "SET", "greeting", "bye")
        eventually(lambda: process("client.get('greeting').decode()"), "bye")


def test_redis_example_caches_until_the_price_changes(redis_port: int, tmp_path: Path) -> None:
    url = f"redis://{HOST}:{redis_port}"
    with gunicorn(tmp_path, "examples/python", "app:app", REDIS_URL=url) as port:
        run(["curl", "-sf", "-X", "PUT", "--json", '{"cents": 350}', f"{HOST}:{port}/prices/tea"])
        assert [reply(port, "GET", "/prices/tea") for _ in range(2)] == [{"cents": 350}] * 2
        assert lookups(redis_port) == 1
        redis_cli(redis_port, "SET", "price:tea", "400")
        eventually(lambda: reply(port, "GET", "/prices/tea"), {"cents": 400})
        assert fetch(port, "DELETE", "/prices/tea")[0] == HTTPStatus.NO_CONTENT
        eventually(lambda: fetch(port, "GET", "/prices/tea")[0], HTTPStatus.NOT_FOUND)


def test_containers_example_caches_until_another_replica_writes(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        database = stack.enter_context(new_primary())
        database.execute("CREATE TABLE likes (item text PRIMARY KEY, count bigint NOT NULL)")
        url = url_of(database.info.port)
        writer, reader = (
            stack.enter_context(gunicorn(tmp_path, "examples/containers/python", DATABASE_URL=url))
            for _ in range(2)
        )

        def health(port: int) -> tuple[bool, list[str], int]:
            report = reply(port, "GET", "/health")
            return report["caching"], report["findings"], len(report["members"])

        def is_cached(likes: int) -> bool:
            # A second load would have another `loaded_at`.
            first, second = (reply(reader, "GET", "/likes/tea") for _ in range(2))
            return first == second and first["likes"] == likes

        eventually(lambda: [health(writer), health(reader)], [(True, [], 2)] * 2)
        assert reply(writer, "POST", "/likes/tea")["likes"] == 1
        eventually(lambda: is_cached(1))
        assert reply(writer, "POST", "/likes/tea")["likes"] == 2
        eventually(lambda: is_cached(2))

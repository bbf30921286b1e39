"""Runs the programs of the README and the guide, and examples/python-decorator with its command."""

import contextlib
import json
import re
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from apps.servers import CLIENTS, GUNICORN_FLAGS, HOST, fetch, supervised, wait_for_port
from support import code_blocks, eventually, reserve_ports, worker

README_DATABASE = """
import sqlite3
db = sqlite3.connect(":memory:")
db.executescript("CREATE TABLE users (id, name); INSERT INTO users VALUES (42, 'Ada')")
"""


@pytest.fixture
def port(manual, tmp_path, monkeypatch):
    # The example has no settings, so its workers must find each other by their project.
    monkeypatch.delenv("WEFT_CLUSTER")
    monkeypatch.setenv("PRICES_DB", str(tmp_path / "prices.db"))
    port = reserve_ports()
    readme = manual / "examples/python-decorator/README.md"
    (arguments,) = re.findall(r"^\.venv/bin/gunicorn (.+)", readme.read_text(), re.MULTILINE)
    arguments = arguments.replace(f"{HOST}:8000", f"{HOST}:{port}").split()
    command = [sys.executable, "-m", "gunicorn", *GUNICORN_FLAGS, *arguments]
    with supervised(tmp_path / "server.log", command, cwd=manual) as process:
        wait_for_port(process, port)
        yield port


def read_prices(port):
    """Sends concurrent requests, so that they reach several workers."""
    with ThreadPoolExecutor(CLIENTS) as clients:
        responses = clients.map(lambda _: fetch(port, "GET", "/prices/tea"), range(4 * CLIENTS))
        return [json.loads(body) for _, body in responses]


@pytest.mark.parametrize("page", ["README.md", "docs/guide/python.md"])
def test_first_snippet_caches_and_invalidates(manual, page, tmp_path):
    source = code_blocks(manual / page, "python")[0]
    with worker(tmp_path, source + README_DATABASE) as process:
        assert process("user(db, 42) and users.get(42)") == ["Ada"]
        assert process("rename(db, 42, 'Grace') or users.get(42, 'missing')") == "missing"
        assert process("user(db, 42)") == ["Grace"]


def test_guide_snippets_invalidate_by_tag_and_count_hits(manual: Path, tmp_path: Path) -> None:
    first, *_, collector = code_blocks(manual / "docs/guide/python.md", "python")
    labels = {"cache": "users", "function": "__main__.user"}
    hits = f"REGISTRY.get_sample_value('weft_python_hits_total', {labels})"
    with worker(tmp_path, first + collector + README_DATABASE) as process:
        assert process("[user(db, 42), user(db, 42)]") == [["Ada"], ["Ada"]]
        eventually(lambda: process(hits), 1)
        assert process("users.invalidate_tag('user:42') or users.get(42, 'missing')") == "missing"


def test_example_write_reaches_workers_that_have_cached(port, tmp_path):
    assert fetch(port, "PUT", "/prices/tea", b"350")[0] == 200
    caching, updated = set(), set()

    def have_two_cached():
        caching.update(reply["worker"] for reply in read_prices(port) if reply["hits"])
        return len(caching) >= 2

    def have_two_updated():
        replies = read_prices(port)
        assert {reply["cents"] for reply in replies} == {400}
        updated.update(reply["worker"] for reply in replies)
        return len(caching & updated) >= 2

    eventually(have_two_cached)
    assert fetch(port, "PUT", "/prices/tea", b"400")[0] == 200
    eventually(have_two_updated)
    with contextlib.closing(sqlite3.connect(tmp_path / "prices.db")) as db:
        assert db.execute("SELECT * FROM prices").fetchall() == [("tea", 400)]


def test_example_rejects_bad_requests(port):
    assert fetch(port, "GET", "/")[0] == 404
    assert fetch(port, "PUT", "/prices/tea", b"free")[0] == 400
    assert fetch(port, "GET", "/prices/tea")[0] == 404

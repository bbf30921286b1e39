"""The services in examples/python and examples/node, each on its own agent."""

import contextlib
import json
import os
import socket
import sys
from http import HTTPStatus
from http.client import HTTPConnection

from agents import NODE_SOURCES, ROOT, TIMEOUT_S, eventually, reserve_port, running

FLASK = [sys.executable, "-m", "flask", "--app", ROOT / "examples/python/app.py", "run"]
EXPRESS = ["node", NODE_SOURCES / "example/app.js"]


class Service:
    def __init__(self, agent):
        self.agent = agent
        self.port = reserve_port()

    @contextlib.contextmanager
    def run(self, command):
        port = str(self.port)
        env = os.environ | {"REDIS_URL": self.agent.url, "PORT": port, "FLASK_RUN_PORT": port}
        with running(command, env=env) as process:
            eventually(lambda: process.poll() is not None or self.is_listening())
            yield

    def is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def request(self, method, body=None):
        with contextlib.closing(HTTPConnection("127.0.0.1", self.port, TIMEOUT_S)) as connection:
            body = None if body is None else json.dumps(body)
            connection.request(method, "/prices/tea", body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "null")

    def serves_from_cache(self, cents):
        before = self.agent.lookups()
        response = self.request("GET")
        return response == (HTTPStatus.OK, {"cents": cents}) and self.agent.lookups() == before


def test_services_cache_and_invalidate_each_others_prices(empty_mesh):
    python, node = (Service(agent) for agent in empty_mesh)
    with python.run(FLASK), node.run(EXPRESS):
        for writer, reader in [(python, node), (node, python)]:
            assert writer.request("PUT", {"cents": "free"})[0] == HTTPStatus.BAD_REQUEST
            for cents in (350, 400):
                assert writer.request("PUT", {"cents": cents})[0] == HTTPStatus.NO_CONTENT
                eventually(lambda reader=reader, cents=cents: reader.serves_from_cache(cents))
            assert writer.request("DELETE")[0] == HTTPStatus.NO_CONTENT
            eventually(lambda reader=reader: reader.request("GET")[0], HTTPStatus.NOT_FOUND)

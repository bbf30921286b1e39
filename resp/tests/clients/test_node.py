"""Runs the JavaScript tests in node/ against the agents."""

import os

import pytest

from agents import NODE_SOURCES, output_of


@pytest.mark.parametrize("suite", ["node-redis", "ioredis", "express-session"])
def test_suite(agents, suite):
    env = os.environ | {"WRITER_URL": agents[0].url, "READER_URL": agents[1].url}
    output_of(["node", NODE_SOURCES / f"{suite}.test.js"], env=env)

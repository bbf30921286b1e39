"""Fixtures: two agents on loopback, one to write through and one to read through."""

import pytest

from agents import Agent, reserve_port, run_mesh


@pytest.fixture(scope="session")
def mesh(tmp_path_factory):
    """The leader and the follower."""
    directory = tmp_path_factory.mktemp("mesh")
    agents = [Agent(name, directory) for name in "ab"]
    addresses = [f"127.0.0.1:{reserve_port()}" for _ in agents]
    with run_mesh(agents, addresses, "--resp-keyspace-events", "KEA") as agents:
        yield agents


@pytest.fixture
def empty_mesh(mesh):
    """The leader and the follower, without any keys."""
    # The follower replies once both agents have applied the write.
    mesh[1].control.flushall()
    return mesh


@pytest.fixture(params=["write-on-leader", "write-on-follower"])
def agents(request, empty_mesh):
    """The agent to write through and the agent to read through, in both orders."""
    return empty_mesh if request.param == "write-on-leader" else empty_mesh[::-1]

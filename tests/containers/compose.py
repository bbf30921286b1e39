"""The example's Compose file, on a Docker engine without cgroups."""

import http.client
import json
import socket
import threading
import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import images
from images import COMPOSE
from load import SERVICES, Load, connect, request
from sandbox import HOME, CheckError, attempt, follow_logs, run, wait_until
from scenario import PROGRAMS, Platform


@dataclass(frozen=True)
class Container:
    id: str
    program: str
    address: str

    @property
    def log(self) -> Path:
        return HOME / f"docker/containers/{self.id}/{self.id}-json.log"


def running() -> list[Container]:
    """Asks the engine directly, because its command is too slow to poll."""
    with closing(http.client.HTTPConnection("docker")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect("/run/docker.sock")
        connection.request("GET", "/containers/json")
        listed = json.load(connection.getresponse())
    return [
        Container(it["Id"], it["Labels"]["com.docker.compose.service"], network["IPAddress"])
        for it in listed
        for network in it["NetworkSettings"]["Networks"].values()
        if network["IPAddress"]
    ]


class Compose(Platform):
    def __init__(self) -> None:
        images.start_docker()
        run("docker", "load", "--input", images.ARCHIVE)
        images.create_key()
        self._containers: list[Container] = []
        threading.Thread(target=self._watch, daemon=True).start()

    def start(self, number: int) -> str:
        self._up()
        # The published port is how the README reaches a service.
        for service in SERVICES:
            address, port = run(*COMPOSE, "port", service, 8000).split(":")
            request(http.client.HTTPConnection(address, int(port), timeout=30), "GET", "/health")
        return ""

    def stop(self) -> None:
        self._remove([it for it in running() if it.program in PROGRAMS])

    def scale(self, replicas: int) -> None:
        self._up("--no-deps", *(f"--scale={it}={replicas}" for it in SERVICES), *SERVICES)

    def roll(self, *programs: str) -> None:
        """Compose has no rolling update, so this adds a replica and then removes an old one."""
        for program in programs:
            old = [it for it in running() if it.program == program]
            for container in old:
                self._up("--no-deps", "--no-recreate", f"--scale={program}={len(old) + 1}", program)
                self._remove([container])

    def replace_all(self, load: Load) -> None:
        self._up("--no-deps", "--force-recreate", *PROGRAMS)

    def replicas(self, service: str) -> list[str]:
        return [it.address for it in running() if it.program == service]

    def targets(self, service: str) -> list[str]:
        return [it.address for it in self._containers if it.program == service]

    def weft(self) -> tuple[object, ...]:
        return ("docker", "exec", self._id("agent"), "weft")

    def psql(self) -> tuple[object, ...]:
        return ("docker", "exec", "--interactive", self._id("postgres"), "psql", "--username=shop")

    def keep_logs(self) -> None:
        follow_logs({f"{it.program}-{it.id[:12]}": it.log for it in running()})

    def _id(self, program: str) -> str:
        for container in running():
            if container.program == program:
                return container.id
        raise CheckError(f"{program} does not run:\n{run(*COMPOSE, 'logs', program)}")

    def _up(self, *options: str) -> None:
        run(*COMPOSE, "up", "--detach", "--pull=never", "--no-build", *options)

        def are_ready() -> bool:
            addresses = [it.address for it in running() if it.program in SERVICES]
            return all(request(connect(it), "GET", "/health") for it in addresses)

        self.keep_logs()
        wait_until("the replicas to respond", are_ready, 60)
        if ended := run(*COMPOSE, "ps", "--quiet", "--status=exited").split():
            logs = attempt("docker", "logs", "--tail=5", ended[0])
            raise CheckError(f"{len(ended)} containers have exited:\n{logs.stdout}{logs.stderr}")

    def _remove(self, containers: list[Container]) -> None:
        # Without a timeout, the engine applies the file's `stop_grace_period`.
        ids = [container.id for container in containers]
        run("docker", "stop", *ids)
        if set(codes := run("docker", "wait", *ids).split()) != {"0"}:
            raise CheckError(f"{containers} exited with {codes}")
        run("docker", "rm", *ids)

    def _watch(self) -> None:
        while True:
            self._containers = running()
            time.sleep(0.2)

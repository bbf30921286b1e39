"""The example's programs as plain processes, each on a host with a new address."""

import itertools
import os
import re
import secrets
import shutil
import signal
import subprocess
from abc import abstractmethod
from dataclasses import dataclass

import images
from load import Load, connect, request
from sandbox import (
    ARTIFACTS,
    DEADLINE_S,
    EXAMPLE,
    HOME,
    CheckError,
    Host,
    add_bridge,
    children,
    daemon,
    run,
    wait_until,
    write,
)
from scenario import REPLICAS, Platform

USER = 999
AS_USER = ("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups")
COMMANDS = {
    "rust": (ARTIFACTS / "shop",),
    "python": (f"PYTHONPATH={ARTIFACTS}/packages", "python3", "-m", "gunicorn"),
    "agent": (ARTIFACTS / "weft", "agent"),
}


@dataclass
class Replica:
    program: str
    host: Host
    process: subprocess.Popen[bytes]


class Hosts(Platform):
    # These platforms test how peers find each other, which for Node.js is up to an agent.
    services = ("rust", "python")

    def __init__(self, prefix: str, discovery: str) -> None:
        """Each address is `prefix` and a number. `discovery` is the variable that finds peers."""
        self._prefix, self._numbers = prefix, itertools.count(2)
        self.gateway = f"{prefix}1"
        self.running: list[Replica] = []
        add_bridge(self.gateway)
        key = write(HOME / "weft.key", secrets.token_hex(32), 0o600)
        shutil.chown(key, USER)
        database = f"[{self.gateway}]" if ":" in prefix else self.gateway
        self._environment = (
            "WEFT_CLUSTER=shop",
            f"WEFT_KEY_FILE={key}",
            discovery,
            f"DATABASE_URL=postgres://shop:example@{database}/shop",
        )
        self._start_postgres()

    @abstractmethod
    def announce(self) -> None:
        """Is called whenever hosts have come or gone."""

    def start(self, number: int) -> str:
        self._add([*self.services * REPLICAS, "agent"])
        return ""

    def stop(self) -> None:
        self._remove(self.running)

    def scale(self, replicas: int) -> None:
        self._add([it for it in self.services for _ in range(len(self._of(it)), replicas)])
        self._remove([replica for it in self.services for replica in self._of(it)[replicas:]])

    def roll(self, *programs: str) -> None:
        for old in zip(*map(self._of, programs), strict=True):
            self._add(list(programs))
            self._remove(list(old))

    def replace_all(self, load: Load) -> None:
        """As when Kubernetes replaces pods, some start before the old ones end, and some after."""
        old = self.running
        self._add([*self.services, "agent"])
        self._remove(old)
        self._add([*self.services * (REPLICAS - 1)])

    def replicas(self, service: str) -> list[str]:
        return [replica.host.address for replica in self._of(service)]

    def weft(self) -> tuple[object, ...]:
        return (*self._of("agent")[0].host.enter, *AS_USER, ARTIFACTS / "weft")

    def psql(self) -> tuple[object, ...]:
        return (images.postgres_programs() / "psql", "--username=shop")

    def keep_logs(self) -> None:
        """The processes write to their logs directly."""

    def _of(self, program: str) -> list[Replica]:
        return [replica for replica in self.running if replica.program == program]

    def _start_postgres(self) -> None:
        schema = re.findall(r"CREATE TABLE .*", (EXAMPLE / "compose.yaml").read_text())[0]
        write(HOME / "schemas/schema.sql", schema)
        write(HOME / "etc/passwd", f"root:x:0:0::/:/bin/sh\nshop:x:{USER}:{USER}::/:/bin/sh\n")
        run("mkdir", "--mode=1777", "/run/postgresql")
        daemon(
            "postgres",
            *AS_USER,
            "env",
            f"PATH={images.postgres_programs()}:/usr/bin:/bin",
            "PGDATA=/tmp/postgres",
            "POSTGRES_USER=shop",
            "POSTGRES_PASSWORD=example",
            f"SCHEMAS={HOME}/schemas",
            write(HOME / "start-postgres", images.POSTGRES, 0o755),
        )
        is_ready = images.postgres_programs() / "pg_isready"
        wait_until("PostgreSQL", lambda: run(is_ready, "--host", self.gateway, "--username=shop"))

    def _add(self, programs: list[str]) -> None:
        numbers = itertools.islice(self._numbers, len(programs))
        hosts = [
            Host(f"{program}-{number}", f"{self._prefix}{number}", self.gateway)
            for program, number in zip(programs, numbers, strict=True)
        ]
        added = []
        for program, host in zip(programs, hosts, strict=True):
            settings = ("env", f"--chdir={EXAMPLE}/python", *self._environment)
            process = daemon(host.name, *host.enter, *AS_USER, *settings, *COMMANDS[program])
            added.append(Replica(program, host, process))
        self.running = self.running + added
        self.announce()
        for replica in added:
            self._wait_for(replica)

    def _wait_for(self, replica: Replica) -> None:
        def is_ready() -> object:
            if replica.program == "agent":
                return run(*replica.host.enter, *AS_USER, ARTIFACTS / "weft", "check")
            return request(connect(replica.host.address), "GET", "/health")

        wait_until(f"{replica.host.name} to be ready", is_ready, 60)

    def _remove(self, replicas: list[Replica]) -> None:
        for replica in replicas:
            # `nsenter` does not forward signals.
            os.kill(children(replica.process.pid)[0], signal.SIGTERM)
        for replica in replicas:
            if code := replica.process.wait(DEADLINE_S):
                raise CheckError(f"{replica.host.name} exited with {code}")
            self.running = [it for it in self.running if it is not replica]
            replica.host.remove()
        self.announce()


class Ipv6(Hosts):
    """The hosts have no IPv4 address, and the seed has only an AAAA record for each of them."""

    def __init__(self) -> None:
        super().__init__("fd00:5ef7::", "WEFT_SEED=shop.internal")
        self._serials = itertools.count(1)
        self._is_frozen = False
        self.announce()
        corefile = f"internal {{\n file {HOME}/zone {{\n reload 1s\n }}\n}}\n"
        daemon("coredns", "coredns", "-conf", write(HOME / "Corefile", corefile))

    def replace_all(self, load: Load) -> None:
        """DNS keeps the old addresses meanwhile, so the later hosts cannot find the others."""
        self._is_frozen = True
        super().replace_all(load)
        load.wait_for(writes=8)
        self._is_frozen = False
        self.announce()

    def announce(self) -> None:
        if self._is_frozen:
            return
        records = [f"@ 5 IN SOA dns admin {next(self._serials)} 60 60 60 5"]
        records += [f"shop 5 IN AAAA {replica.host.address}" for replica in self.running]
        write(HOME / "zone.new", "\n".join([*records, ""])).rename(HOME / "zone")


class Multicast(Hosts):
    """The peers have no seed, and there is no name server."""

    def __init__(self) -> None:
        super().__init__("10.98.0.", "WEFT_MULTICAST=239.255.7.9:7946")

    def announce(self) -> None:
        pass

"""The unchanged manifests of packaging/kubernetes, and the changes that they undergo under load.

In every scenario, no acknowledged write may be lost, no read may be stale beyond the bound, and
every client must be served afterwards. Most also allow no outage meanwhile.
"""

import json
import os
import re
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import images
from kubernetes import NODES, WORKLOADS, get, keep_pod_logs, kubectl, start_cluster, start_dns
from load import STALE_S_MAX
from monitoring import check_admin_interface, check_discovery
from policies import check_ingress
from redis_load import Connection, Record, RedisLoad
from sandbox import CHECKOUT, HOME, PACKAGED, CheckError, attempt, run, shell, wait_until

CURRENT = CHECKOUT / "packaging/kubernetes"
RELEASED = PACKAGED / "released"
# The placeholder in sidecar.yaml. It only waits, and `RedisLoad` makes its requests.
APPLICATION = "registry.example/shop:1"
HOSTNAME = "kubernetes.io/hostname"
FIRST, *OTHERS = (f"node-{number}" for number in NODES)


def header(manifest: Path) -> list[str]:
    """Returns the commands in a manifest's opening comment."""
    return re.findall(r"^#   (.*)", manifest.read_text(), re.MULTILINE)


def image_of(manifest: Path) -> str:
    return str(re.findall(r"image: (weft:\S+)", manifest.read_text())[0])


def create(version: str, kind: str, name: str, spec: Any, namespace: str = "shop") -> None:
    resource = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}
    run("kubectl", "create", f"--namespace={namespace}", "-f-", stdin=json.dumps(resource))


def is_ready(pod: Any) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return "deletionTimestamp" not in pod["metadata"] and conditions.get("Ready") == "True"


def nodes_of(pods: list[Any]) -> set[str]:
    return {pod["spec"]["nodeName"] for pod in pods if is_ready(pod)}


class Manifest(ABC):
    """Each scenario is a method, which can add the reversal of its changes to `undo`."""

    scenarios: tuple[str, ...]
    #: The files to apply. The header of the first creates the Secret.
    files: tuple[str, ...]
    namespace: str
    workload: str
    #: In the sample configuration of Prometheus.
    job: str
    stale_s_max = STALE_S_MAX

    def __init__(self) -> None:
        nodes = start_cluster(images.build_idle(images.PAUSE, APPLICATION), PACKAGED / "weft.tar")
        # The released manifests run the same agent. scripts/compat.sh mixes the releases' agents.
        tags = [f"docker.io/library/{image_of(it / self.files[0])}" for it in (CURRENT, RELEASED)]
        for node in nodes:
            run(*node.enter, "ctr", "--namespace=k8s.io", "images", "tag", "--force", *tags)
        start_dns()
        kubectl("create", "namespace", "shop")
        os.environ["PATH"] += f":{PACKAGED}"
        shell("\n".join(header(CURRENT / self.files[0])))
        self.load, self.undo = RedisLoad(), ExitStack()
        self.is_seamless = True

    @abstractmethod
    def install(self, directory: Path) -> None:
        """Deploys the manifests of a directory, and three clients."""

    def run(self, scenarios: list[str]) -> None:
        try:
            self.install(RELEASED if "upgrade" in scenarios else CURRENT)
            failed = [name for name in scenarios if not self.passes(name)]
        finally:
            keep_pod_logs()
        if failed:
            raise CheckError(f"these scenarios failed: {', '.join(failed)}")

    def passes(self, name: str) -> bool:
        self.settle()
        self.load.wait_for_clients(3)
        record = self.load.record = Record(name=name)
        began, problems, self.is_seamless = time.monotonic(), [], True
        self.load.wait_for_clients(3)
        try:
            with self.undo:
                getattr(self, name)()
            self.check_served(3)
        except CheckError as error:
            problems.append(str(error))
        problems += record.problems(self.stale_s_max, self.is_seamless)
        print(f"{name} ({time.monotonic() - began:.0f} s): {record.report()}")
        for problem in problems:
            print(f"FAILED {name}: {problem}")
        return not problems

    def kubectl(self, *arguments: object) -> str:
        return kubectl(f"--namespace={self.namespace}", *arguments)

    def apply(self, directory: Path, *options: str) -> None:
        files = (f"--filename={directory / it}" for it in self.files)
        self.kubectl("apply", "--validate=strict", *files, *options)

    def pods(self, name: str = "") -> list[Any]:
        selector = name and f"app.kubernetes.io/name={name}"
        return list(get("pods", selector, self.namespace)["items"])

    def settle(self, watch: Callable[[], object] = lambda: None) -> None:
        """Waits until the workloads have exactly their pods, all of them current and ready."""

        def is_settled() -> bool:
            keep_pod_logs()
            watch()
            wanted = 0
            for it in (it for kind in WORKLOADS for it in get(kind, "", self.namespace)["items"]):
                status = it["status"]
                count = it["spec"].get("replicas", status.get("desiredNumberScheduled"))
                updated = status.get("updatedReplicas", status.get("updatedNumberScheduled", 0))
                is_seen = status.get("observedGeneration") == it["metadata"]["generation"]
                if not is_seen or updated != count:
                    raise CheckError(f"{it['metadata']['name']} has updated {updated} of {count}")
                wanted += count
            pods = self.pods()
            if waiting := [pod["metadata"]["name"] for pod in pods if not is_ready(pod)]:
                raise CheckError(f"{waiting} are not ready")
            return len(pods) == wanted

        wait_until("the pods", is_settled, every=0.5)

    def check_served(self, clients: int) -> None:
        self.settle()
        self.load.wait_for_clients(clients)
        for pod in self.pods():
            statuses = pod["status"].get("initContainerStatuses", [])
            if any(it["restartCount"] for it in statuses + pod["status"]["containerStatuses"]):
                raise CheckError(f"{pod['metadata']['name']} has crashed")

    def add_taint(self, effect: str, *nodes: str) -> None:
        kubectl("taint", "nodes", *nodes, f"pool=special:{effect}")
        self.undo.callback(kubectl, "taint", "nodes", *nodes, f"pool:{effect}-")

    def drain_node(self, node: str) -> None:
        self.undo.callback(kubectl, "uncordon", node)
        kubectl("drain", node, "--ignore-daemonsets", "--timeout=280s")

    def scale(self, replicas: int) -> None:
        self.kubectl("scale", self.workload, f"--replicas={replicas}")

    def upgrade(self) -> None:
        """Applies the manifests over the released ones, with the rights of an ordinary deployer."""
        self.kubectl("create", "rolebinding", "deployer", "--clusterrole=edit", "--user=deployer")
        self.apply(CURRENT, "--as=deployer")

    def update(self) -> None:
        self.kubectl("rollout", "restart", self.workload)
        self.settle()

    def metrics(self) -> None:
        pods = self.pods()
        check_discovery(self.job, (HOME / "token").read_text(), pods)
        for pod in {pod["metadata"]["ownerReferences"][0]["name"]: pod for pod in pods}.values():
            check_admin_interface(pod)


class Agents(Manifest):
    """The mesh of daemonset.yaml, with a client on each node."""

    namespace = job = "weft"
    database = 0

    def install(self, directory: Path) -> None:
        kubectl("label", "namespace", "weft", "pod-security.kubernetes.io/enforce=restricted")
        kubectl("label", "namespace", "shop", "weft-client=true")
        self.apply(directory)
        self.configure()
        (password,) = re.findall(r">(\S+)", (HOME / "users").read_text())
        url = f"redis://app:{password}@weft-redis.weft:6380/{self.database}"
        client = {
            "name": "shop",
            "image": APPLICATION,
            "env": [{"name": "REDIS_URL", "value": url}],
        }
        template = {
            "metadata": {"labels": {"app": "shop"}},
            "spec": {"containers": [client], "tolerations": [{"operator": "Exists"}]},
        }
        selector = {"matchLabels": {"app": "shop"}}
        create("apps/v1", "DaemonSet", "shop", {"selector": selector, "template": template})

    def configure(self) -> None:
        """Runs the commands that follow `kubectl apply`."""

    def metrics(self) -> None:
        super().metrics()
        kubectl("create", "namespace", "monitoring")
        check_ingress("monitoring", self.pods(), 7980, is_admitted=True)
        check_ingress("shop", self.pods(), 7980, is_admitted=False)

    def access(self) -> None:
        """Redis clients need their label and password, and services that embed Weft their label."""
        agents = self.pods("weft")
        check_ingress("shop", agents, 6380, is_admitted=True)
        check_ingress("default", agents, 6380, is_admitted=False)
        try:
            reply = Connection(agents[0]["status"]["podIP"], 6380).call("PING")
        except ConnectionError as error:
            reply = str(error)
        if not reply.startswith("-NOAUTH"):
            raise CheckError(f"a client without a password got {reply}")
        check_ingress("shop", self.pods(), 7946, is_admitted=False)
        kubectl("label", "namespace", "shop", "weft-peer=true")
        check_ingress("shop", self.pods(), 7946, is_admitted=True)


class DaemonSet(Agents):
    scenarios = ("upgrade", "update", "drain", "taint", "full", "one", "access", "metrics")
    files = ("daemonset.yaml",)
    workload = "daemonset/weft"

    def update(self) -> None:
        """No node may lack a ready agent, because kube-proxy then drops its clients' packets."""
        nodes, unserved = nodes_of(self.pods()), set[str]()
        self.kubectl("rollout", "restart", self.workload)
        self.settle(lambda: unserved.update(nodes - nodes_of(self.pods())))
        if unserved:
            raise CheckError(f"{sorted(unserved)} had no ready agent during the update")

    def drain(self) -> None:
        """The agent stays, and one that is deleted returns to the cordoned node."""
        self.is_seamless = False
        self.drain_node(FIRST)
        self.check_served(3)
        self.kubectl("delete", "pods", f"--field-selector=spec.nodeName={FIRST}")
        self.check_served(3)

    def taint(self) -> None:
        self.add_taint("NoSchedule", FIRST)
        self.add_taint("NoExecute", OTHERS[0])
        self.update()
        if len(nodes := nodes_of(self.pods())) != len(NODES):
            raise CheckError(f"only {sorted(nodes)} have an agent")

    def full(self) -> None:
        """One pod takes the rest of a node, and another waits for the agent's share."""
        cores = int(kubectl("get", "node", FIRST, "--output=jsonpath={.status.allocatable.cpu}"))
        for name, millis in {"large": cores * 1000 - 50, "small": 50}.items():
            resources = {"requests": {"cpu": f"{millis}m"}}
            container = {"name": name, "image": APPLICATION, "resources": resources}
            create(
                "v1", "Pod", name, {"containers": [container], "nodeSelector": {HOSTNAME: FIRST}}
            )
            self.undo.callback(kubectl, "delete", "pod", name, "--ignore-not-found")
        kubectl("wait", "--for=condition=Ready", "--timeout=280s", "pod/large")
        self.update()

    def one(self) -> None:
        """Shrinks the cluster to one node, whose agent then hands its data to its successor."""
        for namespace, workload in (("shop", "daemonset/shop"), (self.namespace, self.workload)):
            self.undo.callback(self.select_node, namespace, workload, None)
            self.select_node(namespace, workload, FIRST)
            self.load.wait_for_clients(1)
        self.check_served(1)
        self.update()
        self.check_served(1)

    def select_node(self, namespace: str, workload: str, node: str | None) -> None:
        patch = {"spec": {"template": {"spec": {"nodeSelector": {HOSTNAME: node}}}}}
        target = (f"--namespace={namespace}", workload)
        kubectl("patch", *target, f"--patch={json.dumps(patch)}")
        # This adds nodes during an update, which can stall it. The remedy is in troubleshooting.md.
        self.settle(lambda: kubectl("annotate", "--overwrite", *target, f"resync={time.time()}"))


class Voters(Agents):
    scenarios = ("upgrade", "update", "drain", "taint", "one", "access", "metrics")
    files = ("daemonset.yaml", "voters.yaml")
    workload = "statefulset/weft-voter"
    database = 1
    stale_s_max = 0.0

    def configure(self) -> None:
        self.run_header("set env")
        for node in (FIRST, *OTHERS):
            path = HOME / node / "volume"
            path.mkdir()
            term = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [node]}]}
            volume = {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "2Gi"},
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            }
            create("v1", "PersistentVolume", node, volume)

    def run_header(self, text: str) -> str:
        (command,) = (it for it in header(CURRENT / "voters.yaml") if text in it)
        return run("sh", "-c", command)

    def wait_for_two_voters(self) -> None:
        """Waits until one voter has gone, and the other two report that."""

        def is_degraded() -> bool:
            pods = self.pods("weft-voter")
            running = sum(pod["status"]["phase"] == "Running" for pod in pods)
            return running == 2 and not any(map(is_ready, pods))

        wait_until("a voter to stop", is_degraded, every=0.5)
        self.load.wait_for_clients(3)

    def update(self) -> None:
        wait_until("a healthy group", lambda: self.run_header("check --strong"))
        super().update()

    def drain(self) -> None:
        """The budget lets one voter go, but not a second."""
        self.drain_node(FIRST)
        self.wait_for_two_voters()
        self.undo.callback(kubectl, "uncordon", OTHERS[0])
        second = attempt("kubectl", "drain", OTHERS[0], "--ignore-daemonsets", "--timeout=15s")
        if not second.returncode or "disruption budget" not in second.stderr:
            raise CheckError(f"a second drain was not refused: {second.stdout}{second.stderr}")
        self.load.wait_for_clients(3)

    def taint(self) -> None:
        """The node loses its voter, and its clients use the other two through their agent."""
        self.add_taint("NoExecute", FIRST)
        self.wait_for_two_voters()

    def one(self) -> None:
        """A minority acknowledges nothing, and the volumes outlast all three pods."""
        self.is_seamless = False
        self.undo.callback(self.scale, 3)
        self.scale(1)
        wait_until("two voters to stop", lambda: len(self.pods("weft-voter")) == 1, every=0.5)
        record, since = self.load.record, time.monotonic()
        self.kubectl("delete", "pod", "weft-voter-0")
        mark = len(record.unanswered)
        wait_until("refusals", lambda: sum("INCR" in it for it in record.unanswered[mark:]) >= 3)
        if accepted := [it for it in record.writes if it.began > since]:
            raise CheckError(f"a single voter has acknowledged {accepted[0]}")

    def access(self) -> None:
        """A peer in another namespace, as a service that embeds Weft is, takes a lock."""
        super().access()
        settings = {
            "WEFT_KEY": (HOME / "key").read_text().strip(),
            "WEFT_SEED": "weft-peers.weft.svc.cluster.local:7946",
        }
        options = (f"--env={name}={value}" for name, value in settings.items())
        kubectl("run", "peer", f"--image={image_of(CURRENT / 'voters.yaml')}", *options, "agent")
        lock = ("exec", "peer", "--", "weft", "lock", "job", "--", "weft", "version")
        wait_until("the peer's lock", lambda: kubectl(*lock), every=1)
        kubectl("delete", "pod", "peer")


class Sidecar(Manifest):
    scenarios = ("upgrade", "update", "taint", "drain", "spread", "one", "zero", "metrics")
    files = ("sidecar.yaml",)
    namespace = "shop"
    workload = "deployment/shop"
    job = "weft-shop"

    def install(self, directory: Path) -> None:
        self.apply(directory)

    def taint(self) -> None:
        """This eviction ignores the budget."""
        node = self.pods("shop")[0]["spec"]["nodeName"]
        self.add_taint("NoExecute", node)
        wait_until("the eviction", lambda: node not in nodes_of(self.pods()))
        self.check_served(3)

    def drain(self) -> None:
        """Drains a node that has every copy of the data."""
        kubectl("cordon", *OTHERS)
        self.kubectl("rollout", "restart", "deployments")
        self.check_served(3)
        if (nodes := nodes_of(self.pods())) != {FIRST}:
            raise CheckError(f"the pods run on {nodes}")
        kubectl("uncordon", *OTHERS)
        self.drain_node(FIRST)

    def spread(self) -> None:
        """Starts from no replicas, while the scheduler prefers one node."""
        self.scale(0)
        self.check_served(0)
        self.add_taint("PreferNoSchedule", *OTHERS)
        self.scale(3)
        self.check_served(3)
        if len(nodes := nodes_of(self.pods("shop"))) == 1:
            raise CheckError(f"all replicas run on {nodes}")

    def one(self) -> None:
        self.undo.callback(self.scale, 3)
        self.scale(1)
        self.check_served(1)
        self.kubectl("delete", "pods", "--selector=app.kubernetes.io/name=shop")
        self.check_served(1)
        self.drain_node(self.pods("shop")[0]["spec"]["nodeName"])
        self.check_served(1)

    def zero(self) -> None:
        """Drains the node of a standalone agent while no sidecar has a copy."""
        self.undo.callback(self.scale, 3)
        self.scale(0)
        self.check_served(0)
        self.drain_node(self.pods("shop-weft-standalone")[0]["spec"]["nodeName"])


MANIFESTS: dict[str, type[Manifest]] = {
    "daemonset": DaemonSet,
    "sidecar": Sidecar,
    "voters": Voters,
}

"""The example's manifests, on three Kubernetes nodes with containerd, kube-proxy and CoreDNS.

The nodes have no cgroups, so resource limits do not apply.
"""

import json
import os
import secrets
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import images
from load import SERVICES, Load
from sandbox import (
    EXAMPLE,
    HOME,
    TOOLS,
    CheckError,
    Host,
    add_bridge,
    daemon,
    follow_logs,
    run,
    shell,
    wait_until,
    write,
)
from scenario import PROGRAMS, Platform

GATEWAY = "10.99.0.1"
NODES = (1, 2, 3)
SERVER = f"https://{GATEWAY}:6443"
CERTIFICATE = HOME / "tls.crt"
TOKEN = secrets.token_hex()
KUBECONFIG = HOME / "kubeconfig"
MANIFESTS = EXAMPLE / "kubernetes"
SEED = "peers.shop.svc.cluster.local."
MESH = "mesh=shop"
WORKLOADS = ("daemonsets", "deployments", "statefulsets")

# Answers, including empty ones, are cached for 30 s, as in a cluster that kubeadm sets up.
COREFILE = f""".:53 {{
    kubernetes cluster.local {{
        kubeconfig {KUBECONFIG} test
        ttl 30
    }}
    cache 30
}}
"""
CONTAINERD = f"""version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{images.PAUSE}"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{TOOLS}/docker/usr/lib/cni", conf_dir = "/var/lib/cni/conf" }}
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [GATEWAY],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "volumePluginDir": "/var/lib/plugins",
    # It cannot use cgroups, and must not react to the host's disk, memory or swap.
    "featureGates": {"KubeletInUserNamespace": True},
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "evictionHard": {"memory.available": "1Mi"},
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "localStorageCapacityIsolation": False,
    "oomScoreAdj": 0,
}


def kubectl(*arguments: object) -> str:
    return run("kubectl", *arguments)


def get(resource: str, selector: str = "", namespace: str = "shop") -> Any:
    """Asks the API server directly, because `kubectl` is too slow to poll."""
    group = "apis/apps" if resource in WORKLOADS else "api"
    url = f"{SERVER}/{group}/v1/namespaces/{namespace}/{resource}?labelSelector={selector}"
    request = Request(url, headers={"Authorization": f"Bearer {TOKEN}"})
    context = ssl.create_default_context(cafile=CERTIFICATE)
    with urlopen(request, timeout=60, context=context) as response:
        return json.load(response)


def is_ready(pod: Any) -> bool:
    containers = pod["status"].get("containerStatuses", [])
    return "deletionTimestamp" not in pod["metadata"] and any(it["ready"] for it in containers)


def resolve(name: str) -> set[str]:
    with suppress(socket.gaierror):
        return {str(it[4][0]) for it in socket.getaddrinfo(name, None)}
    return set()


def start_control_plane() -> None:
    os.environ["KUBECONFIG"] = str(KUBECONFIG)
    key = HOME / "tls.key"
    shell(f"""openssl req -config /dev/null -x509 -newkey rsa:2048 -nodes -subj /CN=test \\
                -keyout {key} -out {CERTIFICATE} -addext subjectAltName=IP:{GATEWAY}
              kubectl config set-cluster test --server={SERVER} \\
                --certificate-authority={CERTIFICATE}
              kubectl config set-credentials test --token={TOKEN}
              kubectl config set-context test --cluster=test --user=test --namespace=shop
              kubectl config use-context test""")
    daemon("etcd", "etcd", "--data-dir=/run/etcd")
    daemon(
        "kube-apiserver",
        "kube-apiserver",
        f"--advertise-address={GATEWAY}",
        "--authorization-mode=RBAC",
        "--etcd-servers=http://127.0.0.1:2379",
        "--kubelet-preferred-address-types=InternalIP",
        "--service-account-issuer=test",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        "--service-cluster-ip-range=10.96.0.0/16",
        f"--tls-cert-file={CERTIFICATE}",
        f"--tls-private-key-file={key}",
        f"--token-auth-file={write(HOME / 'tokens.csv', f'{TOKEN},test,test,system:masters')}",
    )
    wait_until("the API server", lambda: kubectl("get", "--raw=/readyz"), every=1)
    options = (f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0")
    daemon("kube-scheduler", "kube-scheduler", *options)
    daemon(
        "kube-controller-manager",
        "kube-controller-manager",
        *options,
        "--flex-volume-plugin-dir=/run/flex",
        f"--root-ca-file={CERTIFICATE}",
        f"--service-account-private-key-file={key}",
    )


def start_node(number: int, host: Host, archives: tuple[Path, ...]) -> None:
    home = HOME / host.name
    ipam = {"type": "host-local", "subnet": pod_network(number), "routes": [{"dst": "0.0.0.0/0"}]}
    network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": ipam}]}
    write(home / "lib/cni/conf/pods.conflist", json.dumps(network))
    (home / "log").mkdir()
    shell(
        f"""mount --bind {home}/lib /var/lib; mount --bind {home}/log /var/log
            mount --make-rshared /; echo 1 > /proc/sys/net/ipv4/ip_forward""",
        *host.enter,
    )
    for other in set(NODES) - {number}:
        run(*host.enter, "ip", "route", "add", pod_network(other), "via", node_address(other))
    run("ip", "route", "add", pod_network(number), "via", host.address)

    def start(program: str, *options: str) -> None:
        daemon(f"{host.name}-{program}", *host.enter, program, *options)

    start("containerd", f"--config={write(home / 'containerd.toml', CONTAINERD)}")
    wait_until("containerd", lambda: run(*host.enter, "ctr", "version"))
    for archive in archives:
        run(*host.enter, "ctr", "--namespace=k8s.io", "images", "import", archive)
    start(
        "kubelet",
        f"--config={write(home / 'kubelet.json', json.dumps(KUBELET))}",
        f"--kubeconfig={KUBECONFIG}",
        f"--node-ip={host.address}",
        "--housekeeping-interval=60s",
    )
    start(
        "kube-proxy",
        f"--kubeconfig={KUBECONFIG}",
        "--cluster-cidr=10.244.0.0/16",
        # These would change the host's settings.
        "--conntrack-max-per-core=0",
        "--conntrack-tcp-timeout-close-wait=0",
        "--conntrack-tcp-timeout-established=0",
        "--oom-score-adj=0",
    )
    wait_until(
        host.name, lambda: kubectl("wait", "--for=condition=Ready", "node", host.name), every=1
    )


def node_address(number: int) -> str:
    return f"10.99.0.{10 + number}"


def pod_network(number: int) -> str:
    return f"10.244.{number}.0/24"


def start_cluster(*archives: Path) -> list[Host]:
    """Returns the nodes, which have the images of these archives."""
    add_bridge(GATEWAY)
    start_control_plane()
    hosts = [Host(f"node-{number}", node_address(number), GATEWAY) for number in NODES]
    with ThreadPoolExecutor() as pool:
        list(pool.map(start_node, NODES, hosts, [archives] * len(NODES)))
    run("ip", "route", "add", "10.96.0.0/16", "via", hosts[0].address)
    return hosts


def start_dns() -> subprocess.Popen[bytes]:
    server = daemon("coredns", "coredns", "-conf", write(HOME / "Corefile", COREFILE))
    wait_until("CoreDNS", lambda: resolve("kubernetes.default.svc.cluster.local."))
    return server


def keep_pod_logs() -> None:
    # The directories are named NAMESPACE_POD_UID, and the files count the restarts.
    logs = HOME.glob("node-*/log/pods/*/*/*.log")
    follow_logs({f"{log.parts[-3]}-{log.parts[-2]}-{log.stem}": log for log in logs})


class Kubernetes(Platform):
    has_load_balancer = True

    def __init__(self) -> None:
        start_cluster(images.ARCHIVE)
        self._dns: subprocess.Popen[bytes] | None = None
        self._cluster_ips: dict[str, list[str]] = {}

        images.create_key()
        images.run_readme("kubectl create namespace")
        self._apply(MANIFESTS / "postgres.yaml")
        self._wait_for("postgres")

    def start(self, number: int) -> str:
        """Takes turns between the three states in which DNS can be."""
        state = ("no addresses", "the previous addresses", "nothing")[(number - 1) % 3]
        if state != "the previous addresses":
            self._restart_dns()
        if state == "no addresses" and resolve(SEED):
            raise CheckError(f"{SEED} resolves without pods")
        self._apply(MANIFESTS)
        self._cluster_ips = {it: [get(f"services/{it}")["spec"]["clusterIP"]] for it in SERVICES}
        self._wait_for(*PROGRAMS)
        if len(nodes := {pod["spec"]["nodeName"] for pod in get("pods", MESH)["items"]}) < 3:
            raise CheckError(f"the pods run only on {nodes}")
        return f"DNS has cached {state}"

    def stop(self) -> None:
        kubectl("delete", "deployment", *PROGRAMS)
        wait_until("the pods to end", lambda: not get("pods", MESH)["items"], every=1)

    def scale(self, replicas: int) -> None:
        kubectl("scale", "deployment", *SERVICES, f"--replicas={replicas}")
        self._wait_for(*SERVICES)

    def roll(self, *programs: str) -> None:
        kubectl("rollout", "restart", "deployment", *programs)
        self._wait_for(*programs)

    def replace_all(self, load: Load) -> None:
        """In the worst case, DNS has just cached the old addresses."""
        self._restart_dns()
        wait_until("the seed to resolve", lambda: resolve(SEED))
        kubectl("delete", "pods", "--selector", MESH)
        self._wait_for(*PROGRAMS)

    def replicas(self, service: str) -> list[str]:
        pods = get("pods", f"app={service}")["items"]
        return [pod["status"]["podIP"] for pod in pods if "podIP" in pod["status"]]

    def targets(self, service: str) -> list[str]:
        return self._cluster_ips.get(service, [])

    def is_seed_live(self) -> bool:
        return not resolve(SEED).isdisjoint(ip for it in PROGRAMS for ip in self.replicas(it))

    def weft(self) -> tuple[object, ...]:
        return ("kubectl", "exec", "deployment/agent", "--", "weft")

    def psql(self) -> tuple[object, ...]:
        return (
            "kubectl",
            "exec",
            "--stdin",
            "deployment/postgres",
            "--",
            "psql",
            "--username=shop",
        )

    def keep_logs(self) -> None:
        keep_pod_logs()

    def _apply(self, path: object) -> None:
        # A violation of the Pod Security level is a warning for a Deployment.
        kubectl("apply", "--validate=strict", "--warnings-as-errors", "--filename", path)

    def _wait_for(self, *deployments: str) -> None:
        """Waits until these have exactly their replicas, all of them current and ready."""

        def is_settled() -> bool:
            items, pods = get("deployments")["items"], get("pods")["items"]
            for pod in pods:
                if any(it["restartCount"] for it in pod["status"].get("containerStatuses", [])):
                    crashed.append(pod["metadata"]["name"])
                    return True
            for it in items:
                if (name := it["metadata"]["name"]) in deployments:
                    own = [pod for pod in pods if pod["metadata"]["labels"]["app"] == name]
                    counts = {len(own), sum(map(is_ready, own)), it["spec"]["replicas"]}
                    counts.add(it["status"].get("updatedReplicas", 0))
                    is_seen = it["status"].get("observedGeneration") == it["metadata"]["generation"]
                    if len(counts) > 1 or not is_seen:
                        raise CheckError(f"{name} has the status {it['status']}")
            return True

        crashed: list[str] = []
        wait_until("the pods", is_settled, every=1)
        if crashed:
            raise CheckError(
                f"{crashed[0]} has crashed:\n{kubectl('logs', '--tail=5', crashed[0])}"
            )

    def _restart_dns(self) -> None:
        if self._dns:
            self._dns.kill()
            self._dns.wait()
        self._dns = start_dns()

"""The admin interfaces of the manifests' pods, as Prometheus and an operator reach them."""

import json
import os
import shutil
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

from kubernetes import CERTIFICATE, GATEWAY, kubectl
from sandbox import CHECKOUT, HOME, TOOLS, CheckError, daemon, shell, wait_until, write

CONFIGURATION = CHECKOUT / "packaging/prometheus/kubernetes.yml"


def check_discovery(job: str, token: str, pods: list[Any]) -> None:
    """Runs the sample unchanged. Its job must scrape exactly these pods."""
    # What Kubernetes gives a pod of a service account that may only read pods.
    shell("""kubectl create serviceaccount prometheus
             kubectl create clusterrole pods --verb=list,watch --resource=pods
             kubectl create clusterrolebinding pods --clusterrole=pods \\
               --serviceaccount=shop:prometheus""")
    account = Path("/run/secrets/kubernetes.io/serviceaccount")
    write(account / "token", kubectl("create", "token", "prometheus").strip())
    shutil.copy(CERTIFICATE, account / "ca.crt")
    os.environ.update(KUBERNETES_SERVICE_HOST=GATEWAY, KUBERNETES_SERVICE_PORT="6443")
    # It starts only if each job has its file.
    for name in ("weft", "weft-shop"):
        write(Path(f"/etc/prometheus/{name}-token"), token if name == job else "unused")
    server = daemon(
        "prometheus",
        TOOLS / "prometheus-2.34/bin/prometheus",
        f"--config.file={CONFIGURATION}",
        f"--storage.tsdb.path={HOME}/prometheus",
        "--web.listen-address=127.0.0.1:9090",
    )
    expected = sorted((job, pod["metadata"]["name"], "1") for pod in pods)

    def are_scraped() -> bool:
        for metric in ("up", "weft_ready"):
            if (found := _query(metric)) != expected:
                raise CheckError(f"{metric} is {found}, instead of {expected}")
        return True

    try:
        wait_until("Prometheus", are_scraped, 120, every=1)
    finally:
        server.kill()


def _query(metric: str) -> list[tuple[str, str, str]]:
    url = f"http://127.0.0.1:9090/api/v1/query?{urlencode({'query': metric})}"
    with urlopen(url, timeout=60) as response:
        series = json.load(response)["data"]["result"]
    return sorted((it["metric"]["job"], it["metric"]["instance"], it["value"][1]) for it in series)


def check_admin_interface(pod: Any) -> None:
    """Other pods need the token, and the manual's commands open the dashboard."""
    for path in ("metrics", "v1/status"):
        if (status := _status(f"http://{pod['status']['podIP']}:7980/{path}")) != 401:
            raise CheckError(f"/{path} has the status {status} without a token")
    name, namespace = pod["metadata"]["name"], f"--namespace={pod['metadata']['namespace']}"
    link = kubectl("exec", namespace, name, "--container=weft", "--", "weft", "dashboard")
    if not link.startswith("http://127.0.0.1:7980/#code="):
        raise CheckError(f"`weft dashboard` has printed {link}")
    forward = daemon("port-forward", "kubectl", "port-forward", namespace, name, 7980)
    try:
        wait_until("the dashboard", lambda: _status(link.split()[0]) == 200, 90)
    finally:
        forward.kill()
        forward.wait()


def _status(url: str) -> int:
    try:
        with urlopen(url, timeout=60) as response:
            return int(response.status)
    except HTTPError as error:
        return error.code

"""Evaluates the cluster's NetworkPolicies, because its network plugin does not enforce them."""

import json
from typing import Any

from kubernetes import kubectl
from sandbox import CheckError


def check_ingress(source: str, pods: list[Any], port: int, is_admitted: bool) -> None:
    """Checks whether the namespace `source` may reach a port of these pods of another namespace."""
    labels = json.loads(kubectl("get", "namespace", source, "--output=json"))["metadata"]["labels"]
    namespace = f"--namespace={pods[0]['metadata']['namespace']}"
    policies = json.loads(kubectl("get", "networkpolicies", namespace, "--output=json"))["items"]
    for pod in pods:
        (own,) = (it for it in pod["spec"]["containers"][0]["ports"] if it["containerPort"] == port)
        specs = [it["spec"] for it in policies]
        specs = [it for it in specs if _matches(it["podSelector"], pod["metadata"]["labels"])]
        is_open = not specs or any(
            _matches(peer["namespaceSelector"], labels)
            for spec in specs
            for rule in spec["ingress"]
            if {"port": own["name"], "protocol": own["protocol"]} in rule["ports"]
            for peer in rule["from"]
            if peer.keys() == {"namespaceSelector"}
        )
        if is_open != is_admitted:
            verdict = "admit" if is_open else "block"
            raise CheckError(f"the policies {verdict} {source} at {pod['metadata']['name']}:{port}")


def _matches(selector: Any, labels: dict[str, str]) -> bool:
    allowed = {key: [value] for key, value in selector.get("matchLabels", {}).items()}
    for it in selector.get("matchExpressions", []):
        if it["operator"] != "In":
            raise CheckError(f"cannot evaluate {it}")
        allowed[it["key"]] = it["values"]
    return all(labels.get(key) in values for key, values in allowed.items())

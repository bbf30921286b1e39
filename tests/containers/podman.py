"""The agent's image, under rootless Podman without cgroups."""

import json
import os
from pathlib import Path

from sandbox import HOME, HOST_ID, PACKAGED, CheckError, attempt, run, write

EXIT_CONFIGURATION = 78
# The "host" is the sandbox, which has only loopback. crun does not support hybrid cgroups.
CONFIGURATION = """[containers]
netns = "host"
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
pull_policy = "never"
runtime = "runc"
"""


def check_image() -> None:
    _configure()
    image = "weft:" + run(PACKAGED / "weft", "version").split()[1]
    run("podman", "load", "--input", PACKAGED / "weft.tar")
    demo = run("podman", "run", "--rm", image, "demo", "--seconds=5", "--rate=200", "--output=json")
    result, _ = json.JSONDecoder().raw_decode(demo)
    _check("the image loads under its name, and runs the demo", result["ok"], True)

    key = write(HOME / "key", run(PACKAGED / "weft", "keys", "new"))
    run("podman", "secret", "create", "key", key)
    _start(image, "/run/secrets/key", "--secret=key")
    _weft("set", "--namespace=notes", "ann", "kept")
    run("podman", "stop", "--time=120", "a")
    _check("an agent with a secret serves commands and stops cleanly", _exit_code(), 0)

    _start(image, "/key", f"--volume={key}:/key")
    _check("a writable mount of a readable key is refused", _exit_code(), EXIT_CONFIGURATION)
    reason = attempt("podman", "logs", "a").stderr
    _check("the refusal names the cause", "accessible to other users" in reason, True)

    _start(image, "/key", f"--volume={key}:/key:ro", "--read-only")
    value = _weft("get", "--namespace=notes", "ann").strip()
    _check("an agent with a read-only mount of it restores the volume", value, "kept")


def _configure() -> None:
    # As under `podman unshare`, this is already an unprivileged user's namespace.
    os.environ.update(_CONTAINERS_USERNS_CONFIGURED="done", _CONTAINERS_ROOTLESS_UID=str(HOST_ID))
    os.environ["XDG_RUNTIME_DIR"] = "/run"
    run("mount", "-t", "tmpfs", "shm", "/dev/shm")
    write(Path("/etc/containers/containers.conf"), CONFIGURATION)
    policy = {"default": [{"type": "insecureAcceptAnything"}]}  # as Debian ships it
    write(Path("/etc/containers/policy.json"), json.dumps(policy))


def _start(image: str, key_file: str, *mounts: str) -> None:
    options = "--detach --replace --name=a --cap-drop=all --volume=data:/var/lib/weft"
    flags = "--name=a --bind=127.0.0.1:7946 --replicated=notes --replicated-dir=/var/lib/weft"
    agent = ["agent", *flags.split(), f"--key-file={key_file}"]
    run("podman", "run", *options.split(), *mounts, image, *agent)


def _weft(*arguments: str) -> str:
    command = ("podman", "exec", "a", "weft")
    if attempt(*command, "wait", "--timeout=120s").returncode:
        raise CheckError(f"the agent is not ready:\n{attempt('podman', 'logs', 'a').stderr}")
    return run(*command, *arguments)


def _exit_code() -> int:
    return int(run("podman", "wait", "a"))


def _check(claim: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise CheckError(f"{claim}: expected {expected!r}, but got {actual!r}")
    print(f"ok {claim}")

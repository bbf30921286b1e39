"""The agent's image, on a Docker engine without cgroups."""

import images
from sandbox import PACKAGED, CheckError, run, wait_until


def check_image() -> None:
    images.start_docker()
    image = run("docker", "load", "--input", PACKAGED / "weft.tar").split()[-1]
    run("docker", "run", "--rm", image, "demo")
    version = run("docker", "version", "--format={{.Server.Version}}").strip()
    print(f"{image} runs its demo on Docker {version}")

    # A new volume must be writable for the image's own user and for any other.
    for volume, options in {"default": (), "other": ("--user=1234",)}.items():
        container = ("--read-only", "--cap-drop=ALL", f"--volume={volume}:/var/lib/weft", *options)
        _run_agent(image, container, "set", "ann", "3 apples")
        if (value := _run_agent(image, container, "get", "ann")) != "3 apples":
            raise CheckError(f"the volume of the {volume} user has restored {value!r}")
    print("`docker stop` saves a replica on a volume, and a new container restores it")


def _run_agent(image: str, options: tuple[str, ...], *command: str) -> str:
    """Runs one command against a new agent, stops the agent, and returns the command's output."""
    agent = ("agent", "--replicated=carts", "--replicated-dir=/var/lib/weft/replicas")
    container = run("docker", "run", "--detach", *options, image, *agent).strip()
    wait_until("the agent", lambda: run("docker", "exec", container, "weft", "check"), every=1)
    output = run("docker", "exec", container, "weft", *command, "--namespace=carts")
    run("docker", "stop", container)
    if (code := run("docker", "wait", container).strip()) != "0":
        raise CheckError(f"the agent has exited with {code} after `docker stop`")
    return output.strip()

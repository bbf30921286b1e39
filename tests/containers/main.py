"""Runs one stage of the suite `containers` in a sandbox. scripts/test-containers.sh calls this."""

import argparse
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import docker
import images
import podman
import sandbox
from compose import Compose
from hosts import Ipv6, Multicast
from kubernetes import Kubernetes
from manifests import MANIFESTS
from sandbox import CheckError, run
from scenario import Platform, Scenario

PLATFORMS: dict[str, Callable[[], Platform]] = {
    "kubernetes": Kubernetes,
    "compose": Compose,
    "ipv6": Ipv6,
    "multicast": Multicast,
}
ENGINES = {"docker": docker.check_image, "podman": podman.check_image}
ROOT = Path(__file__).resolve().parents[2]
WORK = ROOT / "target/containers"


def run_inside(stage: str, scenarios: list[str], cold_starts: int) -> bool:
    with sandbox.inside():
        try:
            if stage == "images":
                images.build()
            elif stage in ENGINES:
                ENGINES[stage]()
            elif stage in MANIFESTS:
                MANIFESTS[stage]().run(scenarios)
            else:
                Scenario(PLATFORMS[stage]()).run(cold_starts)
        except (CheckError, OSError, subprocess.TimeoutExpired) as error:
            print(f"FAILED {error}")
            return False
    return True


def run_outside(stage: str) -> bool:
    home, shared = WORK / stage, {sandbox.TOOLS: ROOT / "target/tools"}
    if stage in (*ENGINES, *MANIFESTS):
        shared[sandbox.PACKAGED] = WORK / "packaged"
    else:
        archives = WORK / "archives" / image_inputs()
        if stage == "images" and (archives / images.ARCHIVE.name).exists():
            print("the images are up to date")
            return True
        if stage == "images":
            shutil.rmtree(archives.parent, ignore_errors=True)
        archives.mkdir(parents=True, exist_ok=True)
        os.chown(archives, sandbox.HOST_ID, sandbox.HOST_ID)
        shared |= {sandbox.ARTIFACTS: WORK / "artifacts", images.ARCHIVE.parent: archives}

    shutil.rmtree(home, ignore_errors=True)
    checkout = home / sandbox.CHECKOUT.name
    for file in tracked("."):
        (checkout / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, checkout / file, follow_symlinks=False)
    run("chmod", "-R", "a+rX", home)
    main = sandbox.CHECKOUT / "tests/containers/main.py"
    has_passed = sandbox.enter(home, shared, [sys.executable, str(main), "--inside", *sys.argv[1:]])

    # Only the logs are worth their space.
    for path in home.iterdir():
        if path.name != sandbox.LOGS.name:
            run("rm", "-rf", "--one-file-system", path)
    if not has_passed:
        print(f"the logs are in {home / sandbox.LOGS.name}")
    return has_passed


def tracked(path: str) -> list[str]:
    """Returns the checkout's files under a path, except those that Git ignores."""
    listed = run("git", "-C", ROOT, "ls-files", "-z", "-co", "--exclude-standard", path)
    return [file for file in listed.split("\0") if (ROOT / file).is_file()]


def image_inputs() -> str:
    """Returns a digest of the files that the images are built from."""
    files = [ROOT / file for file in tracked("examples/containers")] + [Path(images.__file__)]
    files += [WORK / "artifacts/weft", WORK / "artifacts/shop", *WORK.glob("artifacts/wheels/*")]
    files += WORK.glob("artifacts/weft-mesh-*.tgz")
    digest = hashlib.sha256()
    for file in sorted(files):
        digest.update(file.read_bytes())
    return digest.hexdigest()[:16]


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stage", metavar="STAGE[:SCENARIO,...]")
    parser.add_argument("--cold-starts", type=int, required=True)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    stage, _, selection = options.stage.partition(":")
    if stage not in ("images", *ENGINES, *PLATFORMS, *MANIFESTS):
        parser.error(f"unknown stage: {stage}")
    known = MANIFESTS[stage].scenarios if stage in MANIFESTS else ()
    selected = selection.split(",") if selection else known
    if unknown := [name for name in selected if name not in known]:
        parser.error(f"{stage} has no scenario {unknown[0]!r}; choose from {', '.join(known)}")
    os.umask(0o022)
    if options.inside:
        return run_inside(stage, [it for it in known if it in selected], options.cold_starts)
    return run_outside(stage)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)

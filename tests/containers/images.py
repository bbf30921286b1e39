"""Builds the example's images with its Dockerfile, from stand-ins for the images of a registry.

The stand-ins have the host's Debian programs, whatever version their tags name. In them, `cargo`,
`npm` and the build of the wheel only hand over the unoptimised artifacts that the suite has built.
"""

import hashlib
import json
import os
import re
import shutil
import sysconfig
from collections.abc import Iterable
from pathlib import Path

from sandbox import (
    ARTIFACTS,
    CHECKOUT,
    EXAMPLE,
    HOME,
    TOOLS,
    CheckError,
    attempt,
    daemon,
    run,
    shell,
    wait_until,
    write,
)

ARCHIVE = HOME / "images/images.tar"
PAUSE = "pause:1"
IDLE = ["sh", "-c", "trap exit TERM; sleep infinity & wait"]
COMPOSE = ("docker", "compose", "--file", EXAMPLE / "compose.yaml")

CARGO = """#!/bin/sh -e
for file in target examples/containers/secrets; do
  [ ! -e $file ] || { echo "$file must not be in the context"; exit 1; }
done
[ -f Cargo.lock ]
mkdir -p target/release
for argument; do
  case $argument in
    weft-agent) cp /usr/local/cargo/built/weft target/release ;;
    weft-example-shop) cp /usr/local/cargo/built/shop target/release ;;
  esac
done
"""
NPM = """#!/bin/sh -e
case $1 in
  ci) [ -f package-lock.json ] && [ ! -e node_modules ] ;;
  pack) [ -f ../js/src/follow.ts ] && : > weft-mesh-0.tgz ;;
  install) [ -f "$2" ] && [ -f package.json ] && cp -R /built/node_modules . ;;
  *) exit 1 ;;
esac
"""
PIP = """#!/usr/bin/python3
import glob, os, runpy, sys
os.environ.update(PIP_NO_INDEX="1", PIP_FIND_LINKS="/wheels")
assert os.path.exists("python/pyproject.toml")
sys.argv[sys.argv.index("./python")] = glob.glob("/wheels/weft_mesh-*")[0]
sys.path.insert(0, glob.glob("/wheels/pip-*")[0])
runpy.run_module("pip", run_name="__main__")
"""
# The official image has its packages under /usr/local, without Debian's `dist-packages`.
SITE = """import sys, sysconfig
sysconfig._INSTALL_SCHEMES["posix_local"] = sysconfig._INSTALL_SCHEMES["posix_prefix"]
sys.path.append("/usr/local/lib/python%d.%d/site-packages" % sys.version_info[:2])
"""
# What the official image's entry point does with the settings that the example uses.
POSTGRES = """#!/bin/sh -e
echo "$POSTGRES_PASSWORD" > /tmp/password
initdb --no-sync --username="$POSTGRES_USER" --pwfile=/tmp/password --auth-host=scram-sha-256
echo 'host all all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
pg_ctl --options='-c listen_addresses=' --wait start
createdb --username="$POSTGRES_USER" "$POSTGRES_USER"
for file in "${SCHEMAS-/docker-entrypoint-initdb.d}"/*.sql; do
  psql --username="$POSTGRES_USER" --set=ON_ERROR_STOP=1 --file="$file"
done
pg_ctl --wait stop
exec postgres -c 'listen_addresses=*' -c fsync=off
"""


def postgres_programs() -> Path:
    versions = Path("/usr/lib/postgresql").glob("*/bin/initdb")
    return max(versions, key=lambda path: int(path.parts[-3])).parent


def start_docker() -> None:
    """Starts an engine that has no images."""
    os.environ.update(XDG_RUNTIME_DIR="/run", DOCKER_HOST="unix:///run/docker.sock")
    plugins = HOME / ".docker/cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(TOOLS / "compose/bin/docker-compose")
    daemon("docker", "dockerd", "--rootless", "--data-root", HOME / "docker")
    wait_until("Docker", lambda: run("docker", "version"))


def run_readme(text: str) -> None:
    """Runs the README's block of commands that has this text."""
    blocks = re.findall(r"```sh\n(.*?)```", (EXAMPLE / "README.md").read_text(), re.DOTALL)
    (block,) = (block for block in blocks if text in block)
    shell(f"cd {EXAMPLE}\n{block}")


def create_key() -> None:
    run_readme("> secrets/weft.key")


def build() -> None:
    start_docker()
    _build_stand_ins()
    for name in re.findall(r"^FROM (\S+)", (EXAMPLE / "Dockerfile").read_text(), re.MULTILINE):
        kind = name.partition(":")[0]
        kind = "python-build" if kind == "python" and "slim" not in name else kind
        run("docker", "tag", f"stand-in-{kind}", name)

    # The stand-in for Cargo fails if these reach it.
    write(CHECKOUT / "target/debug/weft", "")
    create_key()
    # `docker compose build` needs Buildx, which Debian lacks and conda-forge builds unversioned.
    services = json.loads(run(*COMPOSE, "config", "--format=json"))["services"].values()
    for service in services:
        if section := service.get("build"):
            context = Path(section["context"])
            _build(context / section["dockerfile"], context, section["target"], service["image"])
        else:
            run("docker", "tag", "stand-in-postgres", service["image"])
    names = [service["image"] for service in services]
    run("docker", "save", "--output", HOME / "images.tar", PAUSE, *names)
    shutil.copy(HOME / "images.tar", ARCHIVE.with_suffix(".new"))
    ARCHIVE.with_suffix(".new").rename(ARCHIVE)
    print(f"built {', '.join(names)}")


def build_idle(*names: str) -> Path:
    """Returns an archive with an image that waits for SIGTERM. Needs no Docker."""
    root, archive = HOME / "idle", HOME / "idle.tar"
    programs = ["/usr/bin/sleep", "/bin/sh"]
    _copy(root, programs + _libraries(programs))
    run("tar", "-cf", HOME / "layer.tar", "-C", root, ".")
    digest = hashlib.sha256((HOME / "layer.tar").read_bytes()).hexdigest()
    config = {
        "architecture": run("dpkg", "--print-architecture").strip(),
        "os": "linux",
        "config": {"User": "65535", "Env": ["PATH=/usr/bin:/bin"], "Entrypoint": IDLE},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    manifest = {"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}
    write(HOME / "config.json", json.dumps(config))
    write(HOME / "manifest.json", json.dumps([manifest]))
    run("tar", "-cf", archive, "-C", HOME, "manifest.json", "config.json", "layer.tar")
    return archive


def _build(dockerfile: Path, context: Path, target: str, tag: str) -> None:
    options = (f"--file={dockerfile}", f"--target={target}", f"--tag={tag}")
    run("env", "DOCKER_BUILDKIT=1", "docker", "build", *options, context)


def _build_stand_ins() -> None:
    context = HOME / "stand-ins"
    debian, python, postgres = (context / name for name in ("debian", "python", "postgres"))

    programs = ["/usr/bin/cp", "/usr/bin/mkdir", "/usr/bin/sleep", "/bin/sh"]
    _copy(debian, programs + _libraries([*programs, ARTIFACTS / "weft", ARTIFACTS / "shop"]))
    write(debian / "etc/nsswitch.conf", "hosts: files dns\n")
    write(debian / "etc/passwd", "root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n")
    write(debian / "etc/group", "root:x:0:\npostgres:x:999:\n")

    library = Path(sysconfig.get_path("stdlib"))
    modules = [*library.glob("lib-dynload/*.so"), *ARTIFACTS.glob("packages/**/*.so")]
    _copy(python, ["/usr/bin/python3", *_libraries(["/usr/bin/python3", *modules])])
    unused = shutil.ignore_patterns("test", "config-*", "EXTERNALLY-MANAGED", "sitecustomize*")
    shutil.copytree(library, python / library.relative_to("/"), ignore=unused)
    write(python / library.relative_to("/") / "sitecustomize.py", SITE)
    shutil.copytree(ARTIFACTS / "wheels", context / "python-build/wheels")
    write(context / "python-build/usr/local/bin/pip", PIP, 0o755)

    cargo = context / "rust/usr/local/cargo"
    write(cargo / "bin/cargo", CARGO, 0o755)
    write(cargo.with_name("rustup") / "settings.toml", "")
    (cargo / "built").mkdir()
    for name in ("weft", "shop"):
        shutil.copy(ARTIFACTS / name, cargo / "built")

    node = context / "node"
    _copy(node, _libraries([ARTIFACTS / "node"]))
    write(node / "usr/local/bin/npm", NPM, 0o755)
    shutil.copy(ARTIFACTS / "node", node / "usr/local/bin")
    shutil.copytree(ARTIFACTS / "app/node_modules", node / "built/node_modules")

    bin_dir = postgres_programs()
    names = ("createdb", "initdb", "pg_ctl", "pg_isready", "postgres", "psql")
    files = [bin_dir / name for name in names]
    files += [bin_dir.with_name("lib") / f"{name}.so" for name in ("dict_snowball", "plpgsql")]
    _copy(postgres, [*files, *_libraries(files), "/usr/share/zoneinfo/UTC"])
    share = Path("usr/share/postgresql", bin_dir.parent.name)
    unused = shutil.ignore_patterns("man")
    shutil.copytree("/" / share, postgres / share, ignore=unused, ignore_dangling_symlinks=True)
    write(postgres / "entrypoint", POSTGRES, 0o755)

    path = "/usr/local/bin:/usr/bin:/bin"
    write(
        context / "Dockerfile",
        f"""FROM scratch AS debian
            COPY debian /
            RUN mkdir -m 1777 -p /tmp /var/tmp
            ENV PATH={path}
            FROM debian AS pause
            USER 65535
            ENTRYPOINT {json.dumps(IDLE)}
            FROM debian AS rust
            COPY rust /
            FROM debian AS python
            COPY python /
            FROM python AS python-build
            COPY python-build /
            FROM debian AS node
            COPY node /
            FROM debian AS postgres
            COPY postgres /
            RUN mkdir -m 1777 -p /var/run/postgresql /var/lib/postgresql/data
            ENV PATH={bin_dir}:{path} PGDATA=/var/lib/postgresql/data/default
            USER 999:999
            STOPSIGNAL SIGINT
            ENTRYPOINT ["/entrypoint"]
        """,
    )
    for name in ("debian", "pause", "rust", "python", "python-build", "node", "postgres"):
        tag = PAUSE if name == "pause" else f"stand-in-{name}"
        _build(context / "Dockerfile", context, name, tag)


def _libraries(programs: Iterable[object]) -> list[str]:
    """Returns the host's shared libraries that the programs need."""
    paths = re.findall(r"\s(/\S+) \(0x", attempt("ldd", *programs).stdout)
    if not paths:
        raise CheckError("ldd found no libraries")
    return sorted({path for path in paths if not path.startswith(str(HOME))})


def _copy(root: Path, files: Iterable[object]) -> None:
    root.mkdir(parents=True, exist_ok=True)
    run("cp", "--dereference", "--parents", "--target-directory", root, *files)

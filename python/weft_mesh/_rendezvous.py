"""Prepares the private directory in which an application's processes on one host meet."""

import contextlib
import ipaddress
import os
import re
import stat
import time
from dataclasses import dataclass, field
from pathlib import Path

from . import _native
from ._native import MeshError
from ._settings import IpAddress, Settings

# The agent's default, so that one without `--cluster` can be a seed.
DEFAULT_CLUSTER = "weft"
# Workers leave 7946 to the host's agent.
FIRST_PORT = 7947
KEY = "key"
ROSTER = "roster-v1"
# Each process checks its directory once a second, and leaves if that has been replaced.
_SETTLE_S = 1.5


@dataclass(frozen=True)
class Plan:
    """Everything that the native module needs to start a peer."""

    cluster: str
    # A peer's name is this and the number of its slot in the roster.
    name_prefix: str
    keys: tuple[str, ...] = field(repr=False)
    seeds: tuple[str, ...]
    ip: IpAddress
    # None lets the system choose a port.
    first_port: int | None
    advertise: IpAddress | None
    is_strict: bool
    roster: Path
    # The peer starts again if the directory's own key changes.
    local_key_file: Path
    local_key: str = field(repr=False)
    # The monotonic time by which the processes of any earlier directory have left.
    settled_at: float


def plan(settings: Settings, project: Path) -> Plan:
    """Creates the directory if necessary.

    Raises ValueError if the settings contradict each other, and MeshError if the directory is
    unusable.
    """
    ip, port = settings.bind or (_default_ip(settings), None)
    if not (ip.is_loopback or settings.key):
        raise ValueError(
            "WEFT_KEY_FILE is missing, and a mesh of several hosts needs it; create a key with "
            "`openssl rand -hex 32`, and copy that file to each host"
        )
    directory = directory_of(settings, project)
    try:
        for path in (directory.parent, directory):
            _make_private(path)
        local_key = _local_key(directory / KEY)
        # Only a new key or roster changes the directory.
        age = time.time() - directory.stat().st_mtime if (directory / ROSTER).exists() else 0
    except (OSError, ValueError) as error:
        raise MeshError(
            f"cannot use {directory}: {error}; remove it, or set WEFT_RUNTIME_DIR to another "
            "local directory"
        ) from None
    # Host names are not unique among containers and cloned machines.
    token = _native.digest(local_key.encode())[:6]
    host = re.sub(r"[^\w.-]", "", os.uname().nodename, flags=re.ASCII)[:40]
    return Plan(
        cluster=settings.cluster or DEFAULT_CLUSTER,
        name_prefix=f"{host}-py-{token}-",
        keys=settings.key if settings.is_networked else (local_key,),
        seeds=settings.seed,
        ip=ip,
        first_port=(port or FIRST_PORT) if settings.is_networked else None,
        advertise=settings.advertise,
        is_strict=settings.horizon == "strict",
        roster=directory / ROSTER,
        local_key_file=directory / KEY,
        local_key=local_key,
        settled_at=time.monotonic() + _SETTLE_S - max(age, 0),
    )


def directory_of(settings: Settings, project: Path) -> Path:
    """Returns the directory of the processes that must be in one mesh, whatever their seeds."""
    if settings.is_networked:
        # The path of the key file stays the same while its keys are rotated.
        keys = [str(settings.key_file)] if settings.key_file else list(settings.key[:1])
        ip, port = settings.bind or ("", None)
        parts = ["networked", settings.cluster or DEFAULT_CLUSTER, f"{ip} {port}", *keys]
    else:
        parts = ["cluster", settings.cluster] if settings.cluster else ["project", str(project)]
    # Containers can share a directory without sharing their loopback interface.
    with contextlib.suppress(OSError):
        parts.append(str(Path("/proc/self/ns/net").readlink()))
    identity = _native.digest(os.fsencode("\0".join(parts)))
    # Not TMPDIR or XDG_RUNTIME_DIR, which differ between a service, cron and a shell. Unlike /tmp,
    # /dev/shm is also shared between systemd units with PrivateTmp.
    base = settings.runtime_dir or Path("/dev/shm" if os.access("/dev/shm", os.W_OK) else "/tmp")
    return base / f"weft-{os.geteuid()}" / identity


def _default_ip(settings: Settings) -> IpAddress:
    """Returns loopback, unless another host may be involved."""
    hosts = [_native.check_seed(seed) for seed in settings.seed]
    is_local = all(re.fullmatch(r"localhost|127\.[0-9.]+", host) for host in hosts)
    if is_local and not settings.advertise and (hosts or not settings.key):
        return ipaddress.ip_address("127.0.0.1")
    if any(":" in host for host in hosts):
        return ipaddress.ip_address("::1" if set(hosts) == {"::1"} else "::")
    return ipaddress.ip_address("0.0.0.0")


def _make_private(path: Path) -> None:
    with contextlib.suppress(FileExistsError):
        path.mkdir(mode=0o700)
    found = path.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise ValueError(f"{path} is not a directory that only this user can access")


def _local_key(path: Path) -> str:
    """Returns the directory's key. Of several processes that generate one, the first wins."""
    with contextlib.suppress(FileNotFoundError):
        # Any process that has used a damaged key notices the new one, and joins again.
        if not re.fullmatch(rb"[0-9a-f]{64}\n", path.read_bytes()):
            path.unlink()
    if not path.exists():
        draft = path.with_suffix(f".{os.urandom(8).hex()}")
        try:
            draft.touch(mode=0o600, exist_ok=False)
            draft.write_text(f"{os.urandom(32).hex()}\n")
            with contextlib.suppress(FileExistsError):
                os.link(draft, path)
        finally:
            draft.unlink(missing_ok=True)
    return path.read_text().strip()

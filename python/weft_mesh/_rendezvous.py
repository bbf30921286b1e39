"""Prepares the private directory in which an application's processes on one host meet."""

import contextlib
import os
import re
import stat
import sys
from dataclasses import dataclass, field
from pathlib import Path

from . import _native
from ._native import MeshError
from ._settings import Settings

# The agent's default, so that one without `--cluster` can be a seed.
DEFAULT_CLUSTER = "weft"
KEY = "key"
ROSTER = "roster-v1"
REGISTER = "meshes-v1"
_LASTING_BASE = Path("/var/tmp")
# Each one takes a descriptor.
_REGISTERS_MAX = 16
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
    # Without settings, the processes meet on loopback, and the system chooses their ports.
    is_networked: bool
    bind: tuple[str, int | None] | None
    advertise: str | None
    is_strict: bool
    # To reload, the master of uWSGI closes every descriptor without running any exit hook.
    leaves_after_fork: bool
    roster: str
    # The peer starts again if the directory's own key changes.
    local_key_file: str
    local_key: str = field(repr=False)
    # The path of each register, whether it is this user's, and whether other users can read it.
    registers: tuple[tuple[str, bool, bool], ...]
    # The directories with a copy of the list of followed database tables.
    source_dirs: tuple[str, ...]
    # Why one of them is unusable, which matters only in a mesh that has a source.
    source_warning: str | None
    has_saved_sources: bool
    # The monotonic time by which the processes of any earlier directory have left.
    settled_at: float


def plan(settings: Settings, project: Path) -> Plan:
    """Creates the directory if necessary. Raises MeshError if it is unusable."""
    directory = directory_of(settings, project)
    try:
        for path in (directory.parent, directory):
            _make_private(path)
        local_key = _local_key(directory / KEY)
        # Only a new key or roster changes the directory.
        age = _native.file_age(str(directory)) if (directory / ROSTER).exists() else 0
    except (OSError, ValueError) as error:
        raise MeshError(
            f"cannot use {directory}: {error}; remove it, or set WEFT_RUNTIME_DIR to another "
            "local directory"
        ) from None
    # Host names are not unique among containers and cloned machines.
    token = _native.digest(local_key.encode())[:6]
    host = re.sub(r"[^\w.-]", "", os.uname().nodename, flags=re.ASCII)[:40]
    sources, source_warning = ((), None) if settings.is_test else source_dirs(settings, project)
    return Plan(
        cluster=settings.cluster or DEFAULT_CLUSTER,
        name_prefix=f"{host}-py-{token}-",
        keys=settings.key if settings.is_networked else (local_key,),
        seeds=settings.seed,
        is_networked=settings.is_networked,
        bind=(str(settings.bind[0]), settings.bind[1]) if settings.bind else None,
        advertise=str(settings.advertise) if settings.advertise else None,
        is_strict=settings.horizon == "strict",
        leaves_after_fork=getattr(sys.modules.get("uwsgi"), "masterpid", int)() == os.getpid(),
        roster=str(directory / ROSTER),
        local_key_file=str(directory / KEY),
        local_key=local_key,
        # The directory of a test process is separate on purpose, and has no predecessor.
        registers=() if settings.is_test else _registers(directory.parent),
        source_dirs=sources,
        source_warning=source_warning,
        has_saved_sources=any(os.access(it, os.F_OK) for it in sources),
        settled_at=0 if settings.is_test else _native.monotonic() + _SETTLE_S - age,
    )


def directory_of(settings: Settings, project: Path) -> Path:
    """Returns the directory of the processes that must be in one mesh, whatever their seeds."""
    parts = _identity(settings, project)
    # Containers can share a directory without sharing their loopback interface.
    with contextlib.suppress(OSError):
        parts.append(str(Path("/proc/self/ns/net").readlink()))
    identity = _native.digest(os.fsencode("\0".join(parts)))
    return (settings.runtime_dir or default_base()) / f"weft-{os.geteuid()}" / identity


def source_dirs(settings: Settings, project: Path) -> tuple[tuple[str, ...], str | None]:
    """Returns the directories for the list of sources, and a warning if one is unusable.

    A reboot empties the runtime directory, and systemd's PrivateTmp empties /var/tmp whenever a
    service restarts, so both get a copy.
    """
    base = settings.runtime_dir or default_base()
    # The network namespace is left out, because its number can change with a restart.
    identity = _native.digest(os.fsencode("\0".join([*_identity(settings, project), str(base)])))
    user = f"weft-{os.geteuid()}"
    in_runtime, lasting = (it / user / "sources" / identity for it in (base, _LASTING_BASE))
    try:
        _make_private(_LASTING_BASE / user)
    except (OSError, ValueError) as error:
        return (str(in_runtime),), (
            f"cannot keep the list of sources in {_LASTING_BASE}: {error}; correct that, or a "
            "reboot hides a missing follower unless WEFT_RUNTIME_DIR is on a disk"
        )
    return (str(in_runtime), str(lasting)), None


def default_base() -> Path:
    """Returns the default of WEFT_RUNTIME_DIR."""
    # Not TMPDIR or XDG_RUNTIME_DIR, which differ between a service, cron and a shell. Unlike /tmp,
    # /dev/shm is also shared between systemd units with PrivateTmp.
    return Path("/dev/shm" if os.access("/dev/shm", os.W_OK) else "/tmp")


def _identity(settings: Settings, project: Path) -> list[str]:
    if settings.is_networked:
        # The path of the key file stays the same while its keys are rotated.
        keys = [str(settings.key_file)] if settings.key_file else list(settings.key[:1])
        ip, port = settings.bind or ("", None)
        parts = ["networked", settings.cluster or DEFAULT_CLUSTER, f"{ip} {port}", *keys]
    elif settings.is_test and not settings.cluster:
        # The scripts of a test's children are often outside the project.
        parts = ["test"]
    else:
        parts = ["cluster", settings.cluster] if settings.cluster else ["project", str(project)]
    return parts


def _registers(user_directory: Path) -> tuple[tuple[str, bool, bool], ...]:
    """Includes the default one, where a process that lacks WEFT_RUNTIME_DIR looks."""
    base, found = default_base(), {}
    for directory in (user_directory, base / user_directory.name):
        with contextlib.suppress(OSError, ValueError):
            _make_private(directory)
            found[directory.resolve() / REGISTER] = (True, False)
    found[base / f"{user_directory.name}.{REGISTER}"] = (True, True)
    with contextlib.suppress(OSError):
        for path in base.iterdir():
            if path.name.startswith("weft-") and path.suffix == f".{REGISTER}":
                found.setdefault(path, (False, True))
    return tuple((str(path), *kind) for path, kind in found.items())[:_REGISTERS_MAX]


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

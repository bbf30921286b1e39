"""Detects that an application has processes that this one's invalidations do not reach.

`python/src/register.rs` defines the entries that the processes of a host compare.
"""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from . import _native
from ._rendezvous import Plan
from ._settings import Settings

# Leaves more than half of an entry for its description.
_IDENTITIES_MAX = 16
_CONTAINER_FILES = ("/.dockerenv", "/run/.containerenv")
_CONTAINER_VARIABLES = (
    "container",
    "KUBERNETES_SERVICE_HOST",
    "ECS_CONTAINER_METADATA_URI_V4",
    "K_SERVICE",  # Cloud Run and Knative
    "DYNO",  # Heroku
)
_CONTAINER_WARNING = (
    "this container has no seed, so its invalidations do not reach other containers; set "
    "WEFT_SEED and WEFT_KEY_FILE, or set WEFT_RUNTIME_DIR=/dev/shm to confirm that the application "
    "has only this one"
)


class Detector:
    """Compares one peer's mesh with the others on its host."""

    def __init__(self, settings: Settings, plan: Plan, project: Path) -> None:
        self.settings, self.plan = settings, plan
        self.description = _describe(settings, plan, project)
        has_group = settings.key and ":" in os.environ.get("WEFT_MULTICAST", "")
        self._is_unseeded_container = not (
            settings.seed or settings.bind or settings.runtime_dir or has_group
        ) and (
            any(os.access(path, os.F_OK) for path in _CONTAINER_FILES)
            or any(map(os.environ.get, _CONTAINER_VARIABLES))
        )

    def entry(self, paths: Iterable[Path], caches: Iterable[str]) -> str:
        """Returns the register's entry for a process whose projects have these paths and caches."""
        settings = self.settings
        named = [f"cluster {os.geteuid()} {settings.cluster}"] if settings.cluster else []
        copies = [f"cache {os.geteuid()} {cache}" for cache in caches]
        # Only tests separate their meshes by directory on purpose.
        choices = (settings.cluster, os.environ.get("PYTEST_CURRENT_TEST") and settings.runtime_dir)
        lines = [
            _digest(Path(self.plan.roster).parent.resolve()),
            self.plan.name_prefix,
            " ".join(map(_digest, [*named, *paths, *copies][:_IDENTITIES_MAX])),
            " ".join(_digest(choice) if choice else "-" for choice in choices),
            self.description,
        ]
        return "\n".join(lines)

    def warnings(self, peer: _native.Peer) -> Iterator[tuple[str, str]]:
        """Yields the cause and text of each warning. A cause outlasts the process that is named."""
        for mesh, pid in dict(peer.other_meshes()).items():
            warning = (
                f"process {pid} of this application is in another mesh ({mesh}), so it misses the "
                f"invalidations of this one ({self.description}); run both with the same user, "
                "network namespace, WEFT_CLUSTER and other WEFT_ settings, or give each its own "
                "WEFT_CLUSTER if they share no data"
            )
            yield mesh, warning
        if self._is_unseeded_container and all(
            name.startswith(self.plan.name_prefix) for name in peer.members()
        ):
            yield "container", _CONTAINER_WARNING


def _describe(settings: Settings, plan: Plan, project: Path) -> str:
    variables = {
        "CLUSTER": settings.cluster,
        "KEY_FILE": settings.key_file,
        "KEY": "<hidden>" if settings.key and not settings.key_file else None,
        "BIND": ":".join(str(part) for part in settings.bind or () if part),
        "ADVERTISE": settings.advertise,
        "RUNTIME_DIR": settings.runtime_dir,
        "SEED": ",".join(settings.seed),
    }
    given = " ".join(f"WEFT_{name}={value}" for name, value in variables.items() if value)
    text = f"{project} with {given or 'no settings'}, at {Path(plan.roster).parent}"
    return text.encode(errors="replace").decode()


def _digest(value: object) -> str:
    return _native.digest(os.fsencode(str(value)))

"""In-process caches that every worker and host keeps coherent.

    import weft_mesh as weft

    users = weft.Cache("users", capacity=10_000, ttl=300)

    @users.cached(key="{id}", tags=["user:{id}"])
    def user(db, id): ...

    user.invalidate(id=42)   # in every worker, on every host

Each process joins the mesh when it first uses a cache. One host needs no settings, and several
need `WEFT_SEED` and `WEFT_KEY_FILE`. Values never leave their process.
"""

from ._blocks import Write, snapshot
from ._cache import Cache
from ._cached import Cached
from ._counts import FunctionStats, Stats
from ._native import MeshError, __version__
from ._peer import Status, close, configure, flush, flush_async, ready, ready_async, status

__all__ = [
    "Cache",
    "Cached",
    "FunctionStats",
    "MeshError",
    "Stats",
    "Status",
    "Write",
    "__version__",
    "close",
    "configure",
    "flush",
    "flush_async",
    "ready",
    "ready_async",
    "snapshot",
    "status",
]

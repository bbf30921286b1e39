"""Django integration: invalidation on commit, and a near cache over a shared cache backend.

CACHES = {
    "default": {"BACKEND": "weft_mesh.django.NearCache", "LOCATION": "shared"},
    "shared": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cache"},
}
"""

from ._commit import invalidate_on_commit
from ._near import NearCache

__all__ = ["NearCache", "invalidate_on_commit"]

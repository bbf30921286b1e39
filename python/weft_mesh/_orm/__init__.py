"""Tracks the transactions of Django and SQLAlchemy, once the application has imported them.

A process that only reads need not import `weft_mesh.django`, and its fills must be safe too.
"""

import re
import sys

from .._table import warn_once
from . import wrapping

# The modules that need hooks, and the oldest version of their package that these support.
_untracked = {"django.db": (4, 1), "sqlalchemy.engine": (2, 0), "sqlalchemy.orm": (2, 0)}
_tracked: list[str] = []


def is_tracking() -> bool:
    """Returns whether any ORM has its hooks."""
    return bool(_tracked)


def install() -> bool:
    """Installs any missing hooks, by importing a submodule. Returns whether there were any."""
    count = len(_tracked)
    for module, oldest in _untracked.copy().items() if wrapping.is_enabled else ():
        if module not in sys.modules:
            continue
        package = module.partition(".")[0]
        # Another thread may still be importing the package.
        if not isinstance(version := getattr(sys.modules.get(package), "__version__", None), str):
            continue
        if tuple(map(int, re.findall(r"\d+", version))) < oldest:
            warn_once(
                f"the transactions of {package} {version} are not tracked; upgrade it, or put them "
                "in `changing` and `snapshot` blocks"
            )
        else:
            try:
                _import_hooks(module)
            except (AttributeError, ImportError) as error:
                wrapping.expect(False, getattr(error, "name", None) or module)
            _tracked.append(module)
        _untracked.pop(module, None)
    return len(_tracked) > count


def _import_hooks(module: str) -> None:
    # Tools that bundle applications find only literal imports.
    if module == "django.db":
        from . import django  # noqa: F401
    elif module == "sqlalchemy.engine":
        from . import sqlalchemy  # noqa: F401
    else:
        from . import sqlalchemy_sessions  # noqa: F401

"""Tracks the transactions of Django and SQLAlchemy, once the application has imported them.

A process that only reads need not import `weft_mesh.django`, and its fills must be safe too.
"""

import importlib
import re
import sys

from .._table import warn_once

# By package: the module that shows that it is in use, and the oldest supported version.
_untracked = {"django": ("django.db", (4, 1)), "sqlalchemy": ("sqlalchemy.engine", (2, 0))}


def install() -> None:
    """Installs any missing hooks. Importing a submodule does that, once."""
    for package, (module, oldest) in list(_untracked.items()):
        # Another thread may still be importing the package.
        version = getattr(sys.modules.get(package), "__version__", None)
        if module in sys.modules and isinstance(version, str):
            if tuple(map(int, re.findall(r"\d+", version))) >= oldest:
                importlib.import_module(f"{__name__}.{package}")
            else:
                warn_once(
                    f"the transactions of {package} {version} are not tracked; upgrade it, or put "
                    "them in `changing` and `snapshot` blocks"
                )
            _untracked.pop(package, None)

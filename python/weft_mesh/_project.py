"""Finds the project directory, which identifies an application that has no cluster name.

It is derived from the code that creates a cache. The working directory and the main script differ
between a web server, a task worker and a shell of one application.
"""

import sys
from pathlib import Path
from types import FrameType

_MARKERS = ("pyproject.toml", "setup.py", "manage.py")
_INSTALL_DIRECTORIES = ("site-packages", "dist-packages")


def of_caller() -> Path:
    """Returns the project of the nearest caller outside this package."""
    frame: FrameType | None = sys._getframe()
    while frame and str(frame.f_globals.get("__name__")).partition(".")[0] == __package__:
        frame = frame.f_back
    return of_file(frame.f_globals.get("__file__") if frame else None)


def of_file(file: str | None) -> Path:
    """Returns the project of a source file, or that of the working directory if there is none."""
    if not file or file.startswith("<"):
        return enclosing(Path.cwd())
    top = Path(file).resolve()
    # Applications that are installed side by side differ only in their top-level package.
    for path in (top, *top.parents):
        if path.parent.name in _INSTALL_DIRECTORIES:
            return path
    return enclosing(top.parent)


def enclosing(directory: Path) -> Path:
    """Returns the nearest directory with a project file, or else the nearest outside a package."""
    ancestors = (directory, *directory.parents)
    for path in ancestors:
        if path.parent.name in _INSTALL_DIRECTORIES or any(_has(path, name) for name in _MARKERS):
            return path
    return next((path for path in ancestors if not _has(path, "__init__.py")), directory)


def _has(directory: Path, name: str) -> bool:
    try:
        return (directory / name).is_file()
    except OSError:
        return False

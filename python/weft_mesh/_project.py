"""Finds the project directory, which identifies an application that has no cluster name.

It is derived from the code that creates a cache. The working directory and the main script differ
between a web server, a task worker and a shell of one application.
"""

import contextlib
import itertools
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from types import FrameType

_MARKERS = ("pyproject.toml", "setup.py", "manage.py")
_INSTALL_DIRECTORIES = ("site-packages", "dist-packages")
# The entries of one directory that are searched for links. A deployment's directory has few.
_ENTRIES_MAX = 256


def of_caller() -> Path:
    """Returns the project of the nearest caller outside this package.

    The standard library is no project. If it is the caller, as in a thread pool, the main script
    takes its place.
    """
    return of_file(_caller_file()[0])


def caller_module() -> str:
    """Returns the name of that caller's module, as another process would import it."""
    variables = frame.f_globals if (frame := _caller_frame()) else {}
    name = getattr(variables.get("__spec__"), "name", None) or str(variables.get("__name__"))
    return Path(str(variables.get("__file__"))).stem if name.endswith("_main__") else name


def is_caller_application() -> bool:
    """Returns whether that caller is certainly the application, and not a library."""
    file, is_direct = _caller_file()
    return is_direct and not is_installed(file or "")


def is_installed(path: str | Path) -> bool:
    """Returns whether a path belongs to an installed package."""
    return any(part in _INSTALL_DIRECTORIES for part in Path(path).parts)


def aliases(project: Path) -> list[Path]:
    """Returns the project's paths through symbolic links, which its releases have in common."""
    found = set()
    for link in set(_links_near(project)):
        with contextlib.suppress(OSError, RuntimeError, ValueError):
            # Following an unrelated link could block on a network file system.
            if not {*link.readlink().parts[-2:]} & {*project.parts[1:]}:
                continue
            target = link.resolve()
            # In Capistrano's layout, a release also runs before and after the link points to it.
            if target.parent.name == "releases" and link.name == "current":
                rest = project.relative_to(target.parent).parts[1:]
            else:
                rest = project.relative_to(target).parts
            found.add(link.parent.resolve().joinpath(link.name, *rest))
    return sorted(found)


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


def _caller_frame() -> FrameType | None:
    frame: FrameType | None = sys._getframe()
    while frame and str(frame.f_globals.get("__name__")).partition(".")[0] == __package__:
        frame = frame.f_back
    return frame


def _caller_file() -> tuple[str | None, bool]:
    """Returns the source file, and whether it is the caller's instead of the main script's."""
    frame = _caller_frame()
    if frame and not _is_standard(file := frame.f_globals.get("__file__")):
        return file, True
    file = getattr(sys.modules.get("__main__"), "__file__", None)
    return None if _is_standard(file) else file, False


def _is_standard(file: str | None) -> bool:
    library = Path(getattr(os, "__file__", os.devnull)).parent
    if not file or not Path(file).is_relative_to(library):
        return False
    # Installed packages, and the modules of a bundled application, can be in that directory too.
    return Path(file).relative_to(library).parts[0].partition(".")[0] in sys.stdlib_module_names


def _links_near(project: Path) -> Iterator[Path]:
    """Yields paths that may be links to the project or to a directory above it."""
    for text in (os.environ.get("PWD"), sys.prefix, *getattr(sys, "argv", [])[:1], *sys.path):
        if isinstance(text, str):
            yield from (Path(text), *Path(text).parents)
    # The system resolves a working directory, so a process may not know the link that led to it.
    for directory in project.parents:
        yield directory / "current"
        with contextlib.suppress(OSError), os.scandir(directory) as entries:
            yield from (
                Path(it) for it in itertools.islice(entries, _ENTRIES_MAX) if it.is_symlink()
            )


def _has(directory: Path, name: str) -> bool:
    try:
        return (directory / name).is_file()
    except OSError:
        return False

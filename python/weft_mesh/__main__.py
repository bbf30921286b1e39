"""The commands that connect `weft agent` to a project's single-host mesh."""

import argparse
import logging
import os
import sys
from pathlib import Path

from . import _native, _project, _rendezvous, _settings


def main() -> None:
    """Runs the command."""
    arguments = [it for it in sys.argv[1:] if it != "--"]
    # On its own, the word can be a project's directory.
    if sys.argv[1:2] == ["follow"] and (arguments[1:] or not Path("follow").exists()):
        _follow()
    else:
        _print_flags()


def _follow() -> None:
    # This needs `ctypes`, which some builds of Python lack.
    from ._follow import Supervisor

    parser = argparse.ArgumentParser(
        prog="python -m weft_mesh follow",
        description="Runs a `weft agent` that invalidates this project's caches when rows change. "
        "Start it in the project's directory, with the workers' user and WEFT_ settings.",
        epilog="Example: python -m weft_mesh follow weft.toml",
    )
    parser.add_argument("file", type=Path, help="the agent's configuration, with a [[source]]")
    file = parser.parse_args(sys.argv[2:]).file
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s follow: %(message)s")
    try:
        Supervisor(file, _project.enclosing(Path.cwd())).run()
    except ValueError as error:
        parser.exit(os.EX_CONFIG, f"{error}\n")
    except (OSError, _native.MeshError) as error:
        sys.exit(str(error))


def _print_flags() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m weft_mesh",
        description="Prints the flags with which `weft agent` joins a project's single-host mesh. "
        "To follow a database, see `python -m weft_mesh follow --help`.",
        epilog="Example: weft agent $(python -m weft_mesh)",
    )
    parser.add_argument(
        "project", nargs="?", type=Path, default=Path(), help="the project's directory (default: .)"
    )
    project = _project.enclosing(parser.parse_args().project.resolve())
    try:
        settings = _settings.read({})
        if settings.is_networked:
            sys.exit("this mesh has settings; give the agent the same seed, key and cluster name")
        directory = _rendezvous.directory_of(settings, project)
        seeds = _native.roster_addresses(str(directory / _rendezvous.ROSTER))
    except FileNotFoundError:
        sys.exit(
            f"no process of {settings.cluster or project} has used a cache as this user; start "
            "one, or give its project directory or WEFT_CLUSTER"
        )
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    cluster = settings.cluster or _rendezvous.DEFAULT_CLUSTER
    print(f"--cluster={cluster} --key-file={directory / _rendezvous.KEY} --seed={','.join(seeds)}")


if __name__ == "__main__":
    main()

"""Prints the flags with which `weft agent` joins a project's single-host mesh."""

import argparse
import sys
from pathlib import Path

from . import _native, _project, _rendezvous, _settings


def main() -> None:
    """Runs the command."""
    parser = argparse.ArgumentParser(
        prog="python -m weft_mesh",
        description=__doc__,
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

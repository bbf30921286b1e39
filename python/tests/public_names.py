"""Prints the installed package's public names, parameters and command line, one on each line."""

import argparse
import contextlib
import importlib
import inspect
import sys
from collections.abc import Iterator
from unittest import mock

from public_api import MODULES, describe
from weft_mesh import __main__ as cli

# `main` selects these before it creates a parser, so they cannot be discovered.
SUBCOMMANDS = ([], ["follow"])
PREFIXES = {"var_positional": "*", "var_keyword": "**"}


def _names() -> Iterator[str]:
    """Yields each item and parameter, including those inherited from the package's own classes."""
    for path, item in describe(inherited=True).items():
        parent, _, name = path.rpartition(".")
        if parent in MODULES or _is_own_member(parent, name):
            yield path
            for it in item.get("parameters", ()):
                if it["name"] != "self":
                    yield f"{path}({PREFIXES.get(it['kind'], '')}{it['name']})"


def _is_own_member(class_path: str, name: str) -> bool:
    module, _, class_name = class_path.rpartition(".")
    bases = getattr(importlib.import_module(module), class_name).__mro__
    own = [it for it in bases if it.__module__.partition(".")[0] == "weft_mesh"]
    return any(name in vars(it) or name in inspect.get_annotations(it) for it in own)


def _commands() -> Iterator[str]:
    """Yields each command and argument. `main` ends when it has built its parser."""
    for words in SUBCOMMANDS:
        with (
            mock.patch.object(sys, "argv", ["weft_mesh", *words, "--help"]),
            mock.patch.object(
                argparse.ArgumentParser, "parse_args", autospec=True, side_effect=SystemExit
            ) as parse,
            contextlib.suppress(SystemExit),
        ):
            cli.main()
        parser = parse.call_args.args[0]
        yield parser.prog
        for action in parser._actions:
            for name in action.option_strings or [f"<{action.dest}>"]:
                yield f"{parser.prog} {name}"


if __name__ == "__main__":
    print(*sorted({*_names(), *_commands()}), sep="\n")

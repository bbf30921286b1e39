"""Prints the installed package's documented names, parameters and command line, one per line."""

import argparse
import contextlib
import dataclasses
import importlib
import inspect
import sys
from collections.abc import Iterator
from inspect import Parameter
from unittest import mock

from weft_mesh import __main__ as cli

MODULES = ("weft_mesh", "weft_mesh.django", "weft_mesh.prometheus", "weft_mesh.sqlalchemy")
# `main` selects these before it creates a parser, so they cannot be discovered.
SUBCOMMANDS = ([], ["follow"])
PREFIXES = {Parameter.VAR_POSITIONAL: "*", Parameter.VAR_KEYWORD: "**"}


def _names() -> Iterator[str]:
    """Yields each item and parameter, including those inherited from the package's own classes."""
    for module in map(importlib.import_module, MODULES):
        for name in module.__all__:
            path = f"{module.__name__}.{name}"
            value = getattr(module, name)
            yield from _with_parameters(path, value)
            for member in _members(value) if inspect.isclass(value) else ():
                yield from _with_parameters(f"{path}.{member}", getattr(value, member, None))


def _with_parameters(path: str, value: object) -> Iterator[str]:
    yield path
    if inspect.isfunction(value):
        for parameter in inspect.signature(value).parameters.values():
            if parameter.name != "self":
                yield f"{path}({PREFIXES.get(parameter.kind, '')}{parameter.name})"


def _members(cls: type) -> set[str]:
    own = [base for base in cls.__mro__ if base.__module__.partition(".")[0] == "weft_mesh"]
    names = {name for base in own for name in (*vars(base), *inspect.get_annotations(base))}
    # The dataclasses are results. No page tells a program to construct one.
    constructor = set() if dataclasses.is_dataclass(cls) else names & {"__init__"}
    return constructor | {name for name in names if not name.startswith("_")}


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

"""A release freezes its public names, so each must be listed in tests/surface/python.txt."""

import argparse
import importlib
import inspect
import os
import pkgutil
import sys
from collections.abc import Iterator

import pytest

import weft_mesh
from public_api import MODULES, describe
from support import ROOT
from weft_mesh import __main__ as cli

LIST = "tests/surface/python.txt"
UPDATE = "UPDATE_REFERENCE=1 target/python/venv/bin/pytest python/tests/test_surface.py"
# `main` selects these before it creates a parser, so they cannot be discovered.
SUBCOMMANDS = ([], ["follow"])
PREFIXES = {"var_positional": "*", "var_keyword": "**"}


def test_public_names_are_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    current = sorted({*_names(), *_commands(monkeypatch)})
    if os.environ.get("UPDATE_REFERENCE") == "1":
        (ROOT / LIST).write_text("".join(f"{line}\n" for line in current))
    listed = (ROOT / LIST).read_text().splitlines()
    if listed != current:
        lines = [f"the installed package's public names differ from {LIST}:"]
        lines += [f"+ {line}" for line in current if line not in listed]
        lines += [f"- {line}" for line in listed if line not in current]
        pytest.fail("\n".join([*lines, f"If intended, run `{UPDATE}`"]), pytrace=False)


def test_public_modules_are_described() -> None:
    modules = [it.name for it in pkgutil.walk_packages(weft_mesh.__path__, "weft_mesh.")]
    assert {"weft_mesh", *(it for it in modules if "._" not in it)} == set(MODULES)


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


def _commands(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Yields each command and argument. `main` ends when it has built its parser."""
    parsers: list[argparse.ArgumentParser] = []

    def capture(parser: argparse.ArgumentParser, *_arguments: object) -> None:
        parsers.append(parser)
        raise SystemExit

    monkeypatch.setattr(argparse.ArgumentParser, "parse_args", capture)
    for words in SUBCOMMANDS:
        monkeypatch.setattr(sys, "argv", ["weft_mesh", *words, "--help"])
        with pytest.raises(SystemExit):
            cli.main()
    for parser in parsers:
        yield parser.prog
        for action in parser._actions:
            for name in action.option_strings or [f"<{action.dest}>"]:
                yield f"{parser.prog} {name}"

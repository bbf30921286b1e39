"""A release promises its documented names, so each must be in tests/surface/python.txt."""

import os
import pkgutil
import sys

import pytest

import weft_mesh
from public_names import MODULES
from support import ROOT, run

LIST = "tests/surface/python.txt"
UPDATE = "UPDATE_REFERENCE=1 target/python/venv/bin/pytest python/tests/test_surface.py"


def test_public_names_are_listed() -> None:
    # Earlier tests change classes in this process: a `NearCache` gains django-redis's methods.
    current = run([sys.executable, ROOT / "python/tests/public_names.py"]).stdout.splitlines()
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

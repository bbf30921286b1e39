"""Describes the installed package's public API, and compares it with that of a release.

As a script, it prints the `python-api.jsonl` of a release; see tests/compat/README.md.
"""

import dataclasses
import importlib
import inspect
import json
from collections.abc import Callable, Iterator
from typing import Any

# A `kind`, and any `bases` and `parameters`.
Item = dict[str, Any]
# A `name`, a `kind` and any `default`.
Parameter = dict[str, str]

MODULES = ("weft_mesh", "weft_mesh.django", "weft_mesh.prometheus", "weft_mesh.sqlalchemy")
_POSITIONAL = ("positional_only", "positional_or_keyword")
_NAMED = ("keyword_only", "positional_or_keyword")


def describe(*, inherited: bool) -> dict[str, Item]:
    """Returns each public item by its path. `inherited` adds members of other packages' classes."""
    items = {}
    for module in map(importlib.import_module, MODULES):
        for name in module.__all__:
            path, value = f"{module.__name__}.{name}", getattr(module, name)
            items[path] = item_of(value)
            for member in _members(value, inherited) if inspect.isclass(value) else ():
                items[f"{path}.{member}"] = item_of(getattr(value, member, None))
    return items


def item_of(value: object) -> Item:
    """Describes a class, function or attribute."""
    if inspect.isclass(value):
        bases = [f"{base.__module__}.{base.__name__}" for base in value.__mro__[1:-1]]
        return {"kind": "class", "bases": [base for base in bases if "._" not in base]}
    if inspect.isfunction(value):
        kind = "async def" if inspect.iscoroutinefunction(value) else "def"
        return {"kind": kind, "parameters": list(_parameters(value))}
    return {"kind": "attribute"}


def breaking_changes(old: Item, new: Item | None) -> Iterator[str]:
    """Yields each change that can break a program that uses `old`."""
    if new is None or new["kind"] != old["kind"]:
        yield f"the {old['kind']} is gone"
        return
    yield from (f"the base {it} is gone" for it in old.get("bases", ()) if it not in new["bases"])
    unmatched = dict(enumerate(new.get("parameters", ())))
    for index, was in enumerate(old.get("parameters", ())):
        found = [at for at, now in unmatched.items() if _replaces(now, was, at == index)]
        if not found:
            yield f"the parameter {was['name']} is gone, or has another kind or position"
        elif unmatched.pop(found[0]).get("default") != was.get("default") and "default" in was:
            yield f"the default of {was['name']} is no longer {was['default']}"
    old_kinds = {it["kind"] for it in old.get("parameters", ())}
    for added in unmatched.values():
        if "default" not in added and not added["kind"].startswith("var_"):
            yield f"the new parameter {added['name']} is required"
        elif added["kind"] in _POSITIONAL and "var_positional" in old_kinds:
            yield f"the new parameter {added['name']} takes one of the variadic arguments"


def _replaces(new: Parameter, old: Parameter, is_in_place: bool) -> bool:
    """Returns whether `new` receives every argument that `old` did."""
    if old["kind"].startswith("var_"):
        return new["kind"] == old["kind"]
    by_position = old["kind"] not in _POSITIONAL or (new["kind"] in _POSITIONAL and is_in_place)
    by_name = old["kind"] not in _NAMED or (new["kind"] in _NAMED and new["name"] == old["name"])
    return by_position and by_name


def _members(cls: type, inherited: bool) -> list[str]:
    names = set(dir(cls) if inherited else vars(cls))
    if dataclasses.is_dataclass(cls):
        names |= {field.name for field in dataclasses.fields(cls)}
    return sorted(name for name in names if name == "__init__" or not name.startswith("_"))


def _parameters(function: Callable[..., object]) -> Iterator[Parameter]:
    for it in inspect.signature(function).parameters.values():
        parameter = {"name": it.name, "kind": it.kind.name.lower()}
        if it.default is not it.empty:
            # The text of a sentinel contains its address.
            parameter["default"] = "<sentinel>" if type(it.default) is object else repr(it.default)
        yield parameter


if __name__ == "__main__":
    for entry in describe(inherited=False).items():
        print(json.dumps(entry, separators=(",", ":")))

#!/usr/bin/env python3
"""Writes RELEASE/api: Rust code that compiles only while the release's public API exists.

Each line uses one item with its released signature. Lines that another release's fixture already
has are left out. README.md has the command that produces the JSON files.
"""

import argparse
import json
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from string import ascii_lowercase
from typing import Any

Json = Any
# Maps the path at which an item is defined, often private, to the one that programs use.
PublicPaths = dict[tuple[str, ...], str]

FORMAT_VERSION = 61
# This script removes hidden items itself. If rustdoc did, it would also remove documented names,
# such as `weft::CacheStats`, that re-export an item which is hidden in its own crate.
HIDDEN = {"other": "#[doc(hidden)]"}
IMPORTS = ["std::net::SocketAddr", "std::sync::Arc", "std::time::Duration"]
PRELUDE = """AsMut AsRef AsyncFn AsyncFnMut AsyncFnOnce Box Clone Copy Default Eq Extend Fn FnMut
FnOnce From Into IntoIterator Iterator Option Ord PartialEq PartialOrd Send Sized String Sync
TryFrom Vec"""
# Unstable traits, and those that follow from private fields without being promised.
IGNORED_TRAITS = """Drop Freeze RefUnwindSafe StructuralPartialEq TrivialClone Unpin UnsafeUnpin
UnwindSafe"""
# The public paths of foreign items that `foreign_path` would get wrong.
FOREIGN_PATHS = {
    "core::result::Result": "Result",
    "http::request::Parts": "axum::http::request::Parts",
    "redis::aio::ConnectionLike": "redis::aio::ConnectionLike",
    "redis::aio::connection_manager::ConnectionManager": "redis::aio::ConnectionManager",
    "serde_core::de::DeserializeOwned": "serde::de::DeserializeOwned",
    "tokio::sync::broadcast::Receiver": "tokio::sync::broadcast::Receiver",
}
# The foreign crates that Cargo.toml lists, with the internal crates that they re-export.
FOREIGN_CRATES = {"axum", "redis", "serde", "sqlx", "tokio", "uuid"}


class UnnameableError(Exception):
    """A type or trait that the fixture has no path to."""


def variant(value: Json) -> tuple[str, Json]:
    """Returns the tag and the contents of a serialised Rust enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return text and f"<{text}>"


def foreign_path(path: tuple[str, ...]) -> str:
    full, name = "::".join(path), path[-1]
    if full in FOREIGN_PATHS:
        return FOREIGN_PATHS[full]
    if path[0] in ("alloc", "core", "std"):
        public = f"std::{path[1]}::{name}"
        return name if name in PRELUDE.split() or public in IMPORTS else public
    if (crate := path[0].split("_")[0]) in FOREIGN_CRATES:
        return f"{crate}::{name}"
    raise UnnameableError(full)


class Crate:
    """The rustdoc JSON of one crate."""

    def __init__(self, file: Path) -> None:
        self.name = file.stem
        self.json = json.loads(file.read_bytes())
        if (found := self.json["format_version"]) != FORMAT_VERSION:
            sys.exit(f"{file} has format {found}, not {FORMAT_VERSION}: use Rust 1.100")

    def item(self, number: int | None) -> Json:
        """Returns an item, or None if it is private, hidden or belongs to another crate."""
        item = self.json["index"].get(str(number))
        return None if item and HIDDEN in item["attrs"] else item

    def items(self, numbers: Iterable[int | None]) -> list[Json]:
        return [item for number in numbers if (item := self.item(number))]

    def definition(self, number: int) -> tuple[str, ...]:
        entry = self.json["paths"].get(str(number))
        return tuple(entry["path"]) if entry else (self.name, f"#{number}")

    def exports(self) -> Iterator[tuple[str, int]]:
        """Yields every public path with its item, shortest first."""
        modules = deque([(self.name, self.json["root"])])
        while modules:
            prefix, module = modules.popleft()
            for child in self.items(self.item(module)["inner"]["module"]["items"]):
                export = child["inner"].get("use", child)
                if export.get("is_glob"):
                    modules.appendleft((prefix, export["id"]))
                    continue
                path, target = f"{prefix}::{export['name']}", self.item(export["id"])
                if not target and str(export["id"]) in self.json["index"]:
                    continue  # hidden where it is defined
                yield path, export["id"]
                if target and "module" in target["inner"]:
                    modules.append((path, export["id"]))


@dataclass(frozen=True)
class Syntax:
    """Prints rustdoc's types as Rust."""

    crate: Crate
    public: PublicPaths
    this: str = "This"
    # In the type of a `let`, `_` stands in for opaque and unnameable types.
    may_infer: bool = False

    def path(self, path: Json) -> str:
        definition = self.crate.definition(path["id"])
        name = self.public.get(definition) or foreign_path(definition)
        if not path["args"]:
            return name
        kind, args = variant(path["args"])
        if kind == "parenthesized":
            return name + self.signature(args["inputs"], args["output"])
        return name + angled(
            [*map(self.argument, args["args"]), *map(self.constraint, args["constraints"])]
        )

    def signature(self, inputs: Iterable[Json], output: Json) -> str:
        result = f" -> {self.type(output)}" if output else ""
        return f"({', '.join(map(self.type, inputs))}){result}"

    def argument(self, argument: Json) -> str:
        kind, value = variant(argument)
        if kind == "type":
            return self.type(value)
        return str(value if kind == "lifetime" else value["expr"])

    def constraint(self, constraint: Json) -> str:
        kind, value = variant(constraint["binding"])
        rest = f" = {self.argument(value)}" if kind == "equality" else f": {self.bounds(value)}"
        return f"{constraint['name']}{rest}"

    def trait(self, bound: Json) -> str:
        binder = angled(param["name"] for param in bound["generic_params"])
        maybe = "?" if bound.get("modifier") == "maybe" else ""
        return (binder and f"for{binder} ") + maybe + self.path(bound["trait"])

    def bounds(self, bounds: Json) -> str:
        return " + ".join(it.get("outlives") or self.trait(it["trait_bound"]) for it in bounds)

    def inferred(self, type_: Json) -> str:
        return replace(self, may_infer=True).type(type_)

    def type(self, type_: Json) -> str:
        kind, value = variant(type_)
        try:
            return self.structural_type(kind, value) or self.named_type(kind, value)
        except UnnameableError as error:
            if self.may_infer:
                print(f"skipped a type: cannot name {error}", file=sys.stderr)
                return "_"
            raise

    def structural_type(self, kind: str, value: Json) -> str | None:
        match kind:
            case "tuple":
                return f"({', '.join(map(self.type, value))}{',' * (len(value) == 1)})"
            case "slice":
                return f"[{self.type(value)}]"
            case "array":
                return f"[{self.type(value['type'])}; {value['len']}]"
            case "borrowed_ref":
                target = self.type(value["type"])
                if target.startswith(("dyn ", "impl ")) and " + " in target:
                    target = f"({target})"
                lifetime = f"{value['lifetime']} " if value["lifetime"] else ""
                return f"&{lifetime}{'mut ' * value['is_mutable']}{target}"
            case "function_pointer":
                inputs = (type_ for _, type_ in value["sig"]["inputs"])
                return "fn" + self.signature(inputs, value["sig"]["output"])
        return None

    def named_type(self, kind: str, value: Json) -> str:
        match kind:
            case "primitive" | "generic":
                return self.this if value == "Self" else str(value)
            case "resolved_path":
                return self.path(value)
            case "impl_trait":
                return "_" if self.may_infer else f"impl {self.bounds(value)}"
            case "dyn_trait":
                parts = [*map(self.trait, value["traits"]), value["lifetime"]]
                return "dyn " + " + ".join(filter(None, parts))
            case "qualified_path":
                owner = self.type(value["self_type"])
                if value["trait"]["path"]:
                    owner = f"<{owner} as {self.path(value['trait'])}>"
                return f"{owner}::{value['name']}"
        sys.exit(f"unsupported kind of type {kind}: add it to Syntax")

    def parameter(self, param: Json) -> str:
        kind, value = variant(param["kind"])
        if kind == "const":
            return f"const {param['name']}: {self.type(value['type'])}"
        bounds = self.bounds(value["bounds"]) if kind == "type" else " + ".join(value["outlives"])
        return f"{param['name']}{bounds and ': '}{bounds}"

    def header(self, generics: list[Json], arguments: str) -> str:
        """Prints the head of a function that has all these generics."""
        params = [param for group in generics for param in named_params(group)]
        params.sort(key=lambda param: "lifetime" not in param["kind"])
        predicates = [
            it["bound_predicate"] for group in generics for it in group["where_predicates"]
        ]
        where = ", ".join(
            f"{self.type(it['type'])}: {self.bounds(it['bounds'])}" for it in predicates
        )
        return f"fn f{angled(map(self.parameter, params))}({arguments}){where and ' where '}{where}"


def named_params(generics: Json) -> list[Json]:
    """Returns the parameters, except those that stand for an `impl Trait` argument."""
    return [it for it in generics["params"] if not it["kind"].get("type", {}).get("is_synthetic")]


def line(header: str, body: str) -> str:
    return f"const _: () = {{ {header} {{ {body} }} }};"


def use_value(syntax: Syntax, path: str, item: Json, outer: list[Json]) -> Iterator[str]:
    """Calls a function, reads a constant or names an associated type."""
    kind, inner = variant(item["inner"])
    if kind == "assoc_type":
        yield line(syntax.header(outer, ""), f"let _: &{path};")
    elif kind != "function":
        yield line(syntax.header(outer, ""), f"let _: {syntax.inferred(inner['type'])} = {path};")
    else:
        arguments, inputs = [], []
        for name, (_, type_) in zip(ascii_lowercase, inner["sig"]["inputs"], strict=False):
            try:
                arguments.append(f"{name}: {syntax.type(type_)}")
                inputs.append(name)
            except UnnameableError as error:
                if "impl_trait" in type_:
                    # The compiler could infer no type for a placeholder.
                    print(f"skipped {path}: cannot name {error}", file=sys.stderr)
                    return
                print(f"skipped an argument of {path}: cannot name {error}", file=sys.stderr)
                inputs.append("panic!()")
        if "'" in syntax.this and not any(syntax.this in it for it in arguments):
            # An argument of the type implies its lifetime bounds, as the impl block does.
            arguments.append(f"_: &{syntax.this}")
        header = syntax.header([*outer, inner["generics"]], ", ".join(arguments))
        params = named_params(inner["generics"])
        types = angled(it["name"] for it in params if "lifetime" not in it["kind"])
        call = f"{path}{types and '::'}{types}({', '.join(inputs)})"
        if inner["header"]["is_async"]:
            header, call = f"async {header}", f"{call}.await"
        output = inner["sig"]["output"]
        yield line(header, f"let _: {syntax.inferred(output)} = {call};" if output else f"{call};")


def fields(crate: Crate, shape: Json) -> list[tuple[str, Json]]:
    """Returns the public fields of a struct or variant."""
    kind, value = variant(shape)
    numbers = value if kind == "tuple" else value["fields"] if value else []
    return [(it["name"], it["inner"]["struct_field"]) for it in crate.items(numbers)]


def use_fields(syntax: Syntax, path: str, inner: Json) -> Iterator[str]:
    header = syntax.header([inner["generics"]], f"a: &{syntax.this}")
    for name, type_ in fields(syntax.crate, inner.get("kind", "unit")):
        yield line(header, f"let _: &{syntax.inferred(type_)} = &a.{name};")
    for case in syntax.crate.items(inner.get("variants", [])):
        parts = list(enumerate(fields(syntax.crate, case["inner"]["variant"]["kind"])))
        pattern = "".join(f"{name}: x{n}, " for n, (name, _) in parts)
        body = "".join(f"let _: &{syntax.inferred(type_)} = x{n}; " for n, (_, type_) in parts)
        yield line(header, f"if let {path}::{case['name']} {{ {pattern}.. }} = a {{ {body}}}")


def use_impls(outer: Syntax, inner: Json) -> Iterator[str]:
    """Calls the inherent methods of a type, and requires its trait implementations."""
    traits: dict[tuple[str, str], list[str]] = {}
    for item in outer.crate.items(inner.get("impls") or inner["implementations"]):
        block = item["inner"]["impl"]
        name = block["trait"] and outer.crate.definition(block["trait"]["id"])[-1]
        if block["blanket_impl"] or block["is_negative"] or name in IGNORED_TRAITS.split():
            continue
        generics = [block["generics"]]
        if block["is_synthetic"]:
            # Rustdoc omits the type's own bounds from the implementations of auto traits.
            predicates = block["generics"]["where_predicates"]
            generics = [inner["generics"], {"params": [], "where_predicates": predicates}]
        try:
            syntax = replace(outer, this=outer.type(block["for"]))
            members = syntax.crate.items(block["items"])
            if name:
                key = (syntax.header(generics, f"a: {syntax.this}"), syntax.this)
                bound = syntax.path(with_associated_types(block["trait"], members))
                traits.setdefault(key, []).append(bound)
                continue
        except UnnameableError as error:
            print(f"skipped an impl of {name}: cannot name {error}", file=sys.stderr)
            continue
        for member in members:
            yield from use_value(syntax, f"<{syntax.this}>::{member['name']}", member, generics)
    for (header, this), bounds in traits.items():
        yield require_traits(header, this, bounds)


def with_associated_types(trait: Json, members: list[Json]) -> Json:
    """Turns the `Iterator` of an impl into the bound `Iterator<Item = T>`."""
    constraints = [
        {"name": it["name"], "binding": {"equality": {"type": it["inner"]["assoc_type"]["type"]}}}
        for it in members
        if "assoc_type" in it["inner"]
    ]
    args = trait["args"]["angle_bracketed"]["args"] if trait["args"] else []
    return trait | {"args": {"angle_bracketed": {"args": args, "constraints": constraints}}}


def require_traits(header: str, this: str, bounds: list[str]) -> str:
    bound = " + ".join(bounds)
    if this == "str":
        # An unsized value cannot be an argument.
        return line("fn f(a: &str)", f"fn is(_: &(impl {bound} + ?Sized)) {{}} is(a);")
    if header.startswith("fn f<") and "<" in bound:
        # A nested function could not mention the outer one's parameters.
        return line(header.replace(f"(a: {this})", f"(a: {this}) -> impl {bound}"), "a")
    return line(header, f"fn is(_: impl {bound}) {{}} is(a);")


def use_item(syntax: Syntax, path: str, item: Json) -> Iterator[str]:
    kind, inner = variant(item["inner"])
    if kind in ("function", "constant"):
        yield from use_value(syntax, path, item, [])
    elif kind in ("struct", "enum", "type_alias"):
        this = path + angled(param["name"] for param in inner["generics"]["params"])
        syntax = replace(syntax, this=this)
        if kind == "type_alias":
            header = syntax.header([inner["generics"]], f"a: {this}")
            yield line(header, f"let _: {syntax.inferred(inner['type'])} = a;")
        else:
            yield from use_fields(syntax, path, inner)
            yield from use_impls(syntax, inner)
    elif kind == "trait":
        trait = path + angled(param["name"] for param in inner["generics"]["params"])
        param = {"name": f"This: {trait}", "kind": {"type": {"bounds": []}}}
        generics = [inner["generics"], {"params": [param], "where_predicates": []}]
        for member in syntax.crate.items(inner["items"]):
            yield from use_value(syntax, f"<This as {trait}>::{member['name']}", member, generics)
        yield from use_impls(syntax, inner)


def use_crate(crate: Crate, public: PublicPaths) -> Iterator[str]:
    for path, number in sorted(crate.exports()):
        yield f"use {path} as _;"
        if (item := crate.item(number)) and public[crate.definition(number)] == path:
            yield from use_item(Syntax(crate, public), path, item)


def public_paths(crates: list[Crate]) -> PublicPaths:
    """Prefers the path in an item's own crate, and then its own name to an alias."""
    exports = [(it.definition(number), path) for it in crates for path, number in it.exports()]
    public: PublicPaths = {}
    for definition, path in sorted(
        exports, key=lambda it: [it[0][at] != it[1].split("::")[at] for at in (0, -1)]
    ):
        public.setdefault(definition, path)
    return public


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="the release's directory name, such as fc357ba")
    parser.add_argument("files", type=Path, nargs="+", help="rustdoc JSON of every published crate")
    args = parser.parse_args()
    try:
        crates = [Crate(file) for file in sorted(args.files)]
    except (OSError, ValueError, KeyError) as error:
        parser.error(f"cannot read the rustdoc JSON: {error}")
    public = public_paths(crates)

    root = Path(__file__).parent
    output = root / args.release / "api"
    output.mkdir(parents=True, exist_ok=True)
    others = [file for file in root.glob("*/api/*.rs") if file.parent != output]
    known = {text for file in others for text in file.read_text().splitlines()}
    index = [
        f"//! The public Rust API of `{args.release}`, beyond that of earlier releases.\n",
        '#![expect(unused, unused_qualifications, clippy::all, reason = "generated")]\n',
        "".join(f"use {path};\n" for path in IMPORTS),
    ]
    for crate in crates:
        head = f"//! Items of `{crate.name}` at `{args.release}`. Generated; do not edit.\n"
        lines = [text for text in dict.fromkeys(use_crate(crate, public)) if text not in known]
        (output / f"{crate.name}.rs").write_text("\n".join([head, "use super::*;\n", *lines, ""]))
        index.append(f'#[path = "{crate.name}.rs"]\nmod {crate.name}_items;')
    (output / "mod.rs").write_text("\n".join([*index, ""]))


if __name__ == "__main__":
    main()

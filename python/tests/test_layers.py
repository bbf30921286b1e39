"""The package's imports point one way, including those that only a type checker follows."""

import ast
import graphlib
import importlib.util

from support import ROOT

SOURCE = ROOT / "python"


def imports_of(path, modules):
    package = ".".join(path.relative_to(SOURCE).parts[:-1])
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.ImportFrom):
            base = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            for alias in node.names:
                yield name if (name := f"{base}.{alias.name}") in modules else base


def test_imports_have_no_cycle():
    paths = [it for it in (SOURCE / "weft_mesh").rglob("*") if it.suffix in (".py", ".pyi")]
    names = (".".join(it.relative_to(SOURCE).with_suffix("").parts) for it in paths)
    modules = {name.removesuffix(".__init__"): it for name, it in zip(names, paths, strict=True)}
    graph = {name: {*imports_of(path, modules)} & modules.keys() for name, path in modules.items()}
    order = list(graphlib.TopologicalSorter(graph).static_order())
    assert order.index("weft_mesh._table") < order.index("weft_mesh._transactions")

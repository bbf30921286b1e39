"""Formats Markdown tables, and replaces the generated blocks of a page."""

import math
import re
from collections.abc import Iterable, Sequence

Cell = str | float | None

BLOCK = re.compile(r"<!-- begin (\S+) -->\n(.*?)<!-- end \1 -->", re.DOTALL)


def cell(value: Cell) -> str:
    """Formats a count exactly, and a measurement with three significant digits."""
    match value:
        case None:
            return ""
        case str():
            return value
        case bool():
            return "Yes" if value else "No"
        case int() | 0:
            return f"{value:,.0f}"
        case _:
            rounded = float(f"{value:.3g}")
            return f"{rounded:,.{max(0, 2 - math.floor(math.log10(abs(rounded))))}f}"


def table(headings: Sequence[str], rows: Iterable[Sequence[Cell]]) -> str:
    """Right-aligns the columns of figures, and omits empty columns."""
    body = [[cell(value) for value in row] for row in rows]
    if not body:
        raise ValueError("no rows")
    columns = []
    for heading, *cells in zip(headings, *body, strict=True):
        if any(cells):
            is_numeric = all(re.match(r"-?\d|$", text) for text in cells)
            columns.append([heading, "---:" if is_numeric else "---", *cells])
    return "\n".join(f"| {' | '.join(line)} |" for line in zip(*columns, strict=True))


def replace_block(page: str, name: str, text: str) -> str:
    for block in BLOCK.finditer(page):
        if block[1] == name:
            return f"{page[: block.start(2)]}\n{text}\n\n{page[block.end(2) :]}"
    raise ValueError(f"the page has no markers for {name}")

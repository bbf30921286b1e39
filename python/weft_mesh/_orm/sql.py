"""Recognises the SQL statements that only read. Any other counts as a write."""

import enum
import functools
import re

# Strings, quoted names and comments.
_QUOTED = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|--[^\n]*|/\*.*?(?:\*/|$)""", re.DOTALL)
# Dialects disagree about backslashes and dollar signs, so the whole text then counts as code.
_UNCLEAR = re.compile(r"\\'|\$\w*\$")
_READ = re.compile(
    r"[\s(]*(?:$|begin(?:\s+(?:deferred|immediate|exclusive))?\s*$|(?:select|with|values|table|show"
    r"|explain|declare|fetch|close|pragma|set|reset|savepoint|release|rollback)\b)"
)
# A read can contain a write, as in `WITH ... DELETE`. `FOR UPDATE` matches too, so that the holder
# of a row lock reads that row and never waits for another caller's load.
_WRITE_WORDS = ("update", "delete", "merge", "into")
_WRITE = re.compile(rf"(?<![\w.:])(?:{'|'.join(_WRITE_WORDS)})\b")
# Keywords, types and common functions that precede a parenthesis, and cannot write. The last line
# has those whose result a check in between could change.
_BUILT_IN = frozenset(
    """abs all and any array array_agg as avg between by case cast ceil char char_length coalesce
    concat concat_ws convert count current_schema date date_format date_trunc decimal dense_rank
    distinct else except exists extract filter floor from greatest group group_concat having if
    ifnull ilike in index intersect join json_agg json_extract json_unquote jsonb_agg lateral least
    left length like lower match against max min not now nullif numeric on or over rank replace
    right round row row_number select statement_timestamp string_agg substr substring sum then trim
    union unnest upper using values varchar when where
    clock_timestamp current_setting md5 random set_config to_char to_tsquery to_tsvector ts_rank
    found_rows last_insert_id row_count""".split()  # noqa: SIM905
)
# A name before a parenthesis, in reversed text. A search forwards would have to try every word.
_CALL_REVERSED = re.compile(r'\(\s*([\w.$"`]+)')
# A probe after another statement could precede `SET TRANSACTION`, which would then fail.
_QUERY = re.compile(r"\b(?:select|fetch|table)\b", re.IGNORECASE)
# These limit the remembered statements to 4 MB.
MEMO_LENGTH_MAX = 4_096
_MEMO_MAX = 1_024


class Kind(enum.Enum):
    """What a statement may do."""

    OTHER = enum.auto()
    QUERY = enum.auto()
    # A query that calls an unknown function, and the declaration of a cursor for one.
    ROUTINE = enum.auto()
    CURSOR = enum.auto()
    WRITE = enum.auto()


def kind_of(statement: str) -> Kind:
    """Classifies a statement."""
    if may_write(statement):
        return Kind.WRITE
    if routines_in(statement):
        return Kind.CURSOR if statement.lstrip()[:7].lower() == "declare" else Kind.ROUTINE
    return Kind.QUERY if _QUERY.search(statement) else Kind.OTHER


memoised_kind_of = functools.lru_cache(_MEMO_MAX)(kind_of)


def may_write(statement: object) -> bool:
    """Returns whether the statement may change data. See also `routines_in`."""
    if not isinstance(statement, str):
        return True
    text = statement.lower()
    # This spares most queries the slower steps.
    if text.startswith("select ") and not any(map(text.__contains__, (";", *_WRITE_WORDS))):
        return False
    text = text if _UNCLEAR.search(text) else _QUOTED.sub(" ", text)
    return not all(map(_READ.match, text.split(";"))) or _WRITE.search(text) is not None


def routines_in(statement: str) -> list[str]:
    """Returns the plain name of each function that it calls, except for common built-in ones."""
    if "(" not in statement:
        return []
    text = statement.lower()
    # This spares most queries the slower step.
    if not (_calls(text) or "--" in text or "/*" in text):
        return []
    text = text if _UNCLEAR.search(text) else _QUOTED.sub(_unquoted, text)
    return [name.rpartition(".")[2].strip('"`') for name in _calls(text)]


def plain_name(name: str) -> str:
    """Returns a name in lowercase, without any character that needs quotes."""
    return re.sub(r"[^\w$]", "_", name.lower())


def _calls(text: str) -> list[str]:
    return [
        name for it in _CALL_REVERSED.findall(text[::-1]) if (name := it[::-1]) not in _BUILT_IN
    ]


def _unquoted(match: re.Match[str]) -> str:
    text = match[0]
    return {"-": " ", "/": " ", "'": "''"}.get(text[0]) or f'"{plain_name(text[1:-1])}"'

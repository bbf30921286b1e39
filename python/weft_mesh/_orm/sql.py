"""Recognises the SQL statements that only read. Any other counts as a write."""

import re

# Strings, quoted names and comments. Dialects disagree about backslashes in strings.
_QUOTED = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|--[^\n]*|/\*.*?(?:\*/|$)""", re.DOTALL)
_READ = re.compile(
    r"[\s(]*(?:$|begin(?:\s+(?:deferred|immediate|exclusive))?\s*$|(?:select|with|values|table|show"
    r"|explain|declare|fetch|close|pragma|set|reset|savepoint|release|rollback)\b)"
)
# A read can contain a write, as in `WITH ... DELETE`. `FOR UPDATE` matches too, so that the holder
# of a row lock reads that row and never waits for another caller's load.
_WRITE_WORDS = ("update", "delete", "merge", "into")
_WRITE = re.compile(rf"(?<![\w.:])(?:{'|'.join(_WRITE_WORDS)})\b")


def may_write(statement: object) -> bool:
    """Returns whether the statement may change data. It cannot see into a database function."""
    if not isinstance(statement, str):
        return True
    text = statement.lower()
    # This spares most queries the slower steps.
    if text.startswith("select ") and not any(map(text.__contains__, (";", *_WRITE_WORDS))):
        return False
    text = text if "\\'" in text else _QUOTED.sub(" ", text)
    return not all(map(_READ.match, text.split(";"))) or _WRITE.search(text) is not None

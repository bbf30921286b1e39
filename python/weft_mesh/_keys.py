"""The text of a value in a key or tag, which is the same in every process.

Equal values have one text, so that an invalidation finds them. A function can still tell some of
them apart, such as one instant in two time zones. Such values also have a *variant*, a hash that is
stored with the result. A call with another variant misses.
"""

import sys
from enum import Enum, Flag
from typing import TYPE_CHECKING, Any

from . import _native

if TYPE_CHECKING:
    from datetime import date, datetime
    from decimal import Decimal
    from uuid import UUID

    Key = str | int | float | bytes | Decimal | UUID | date | Enum | tuple["Key", ...] | None
else:
    # Importing those modules would cost every worker memory.
    Key = object

# The limits of the wire protocol.
KEY_BYTES_MAX = 65_536
TAG_BYTES_MAX = 256
TAGS_MAX = 64

_TYPE_NAMES = {
    "NoneType",
    "str",
    "int",
    "float",
    "bytes",
    "Decimal",
    "UUID",
    "date",
    "Enum",
    "tuple",
}


def describe(label: str, value: object) -> tuple[str, int]:
    """Returns the text of a value, without escaping, and its variant. `label` is for errors."""
    if (text := _native.simple_text(value)) is not None:
        return text, 0
    details: list[object] = []
    kind, text = _parts(label, value, details)
    if kind in ("int", "uuid", "date"):
        return text, 0
    return f"\\{kind}({text})", hash(repr(details)) % 2**64


def has_key_type(value: object) -> bool:
    """Returns whether a value's type can be part of a key."""
    names = (it.__name__ for it in type(value).__mro__)
    return not _TYPE_NAMES.isdisjoint(names)


def key_text(key: object) -> str:
    """Returns the text of a whole key."""
    return check_key(describe("key", key)[0])


def tag_text(tag: object) -> str:
    """Returns the text of a whole tag."""
    return check_tag(describe("tag", tag)[0])


def alias(key: str) -> str:
    """Returns the tag of the entries that a wrapper may have kept from having this key."""
    return f"weft.key:{_native.digest(key.encode())}"


def check_key(key: str) -> str:
    """Returns the key, or raises ValueError if it is too long."""
    if (size := len(key.encode())) > KEY_BYTES_MAX:
        raise ValueError(
            f"the key {key[:40]!r}... has {size} bytes, but the limit is {KEY_BYTES_MAX}; use a "
            "digest of it"
        )
    return key


def check_tag(tag: str) -> str:
    """Returns the tag, or raises ValueError if it is empty or too long."""
    if not 1 <= (size := len(tag.encode())) <= TAG_BYTES_MAX:
        raise ValueError(f"the tag {tag[:40]!r} has {size} bytes, not 1 to {TAG_BYTES_MAX}")
    return tag


def _parts(label: str, value: Any, details: list[object]) -> tuple[str, str]:
    """Returns the kind of a value and its text, and adds what the text omits to `details`."""
    details.append(id(type(value)))
    if isinstance(value, tuple):
        items = (_parts(label, item, details) for item in value)
        return "tuple", ",".join(f"{kind}({text})" for kind, text in items)
    if isinstance(value, str):
        return "str", _escaped(label, value)
    if isinstance(value, Enum) and not isinstance(value, int):
        member = value._value_ if isinstance(value, Flag) else value._name_
        details.append(id(value))
        return "enum", _escaped(label, f"{type(value).__qualname__}.{member}")
    if _is_a(value, "datetime", "datetime"):
        details += [value.isoformat(), value.fold, str(value.tzinfo), type(value.tzinfo)]
        return "datetime", _instant(value)
    if isinstance(value, float):
        details.append(float.hex(value))
        # The addition turns -0.0 into 0.0.
        return "float", repr(float(value) + 0.0)
    if _is_a(value, "decimal", "Decimal"):
        decimal = sys.modules["decimal"]
        details.append(value.as_tuple())
        # The thread's own context would round.
        exact = decimal.Context(decimal.MAX_PREC, None, decimal.MIN_EMIN, decimal.MAX_EMAX, 1, 0)
        number = exact.plus(value).normalize(exact) if value.is_finite() else value
        return "decimal", exact.to_sci_string(number)
    return _exact_parts(label, value)


def _exact_parts(label: str, value: Any) -> tuple[str, str]:
    """Uses the methods of the base types, because a subclass such as `IntEnum` may print a name."""
    if value is None:
        return "none", ""
    if isinstance(value, bool):
        return "bool", str(value).lower()
    if isinstance(value, int):
        return "int", int.__repr__(value)
    if isinstance(value, bytes):
        return "bytes", bytes.hex(value)
    if _is_a(value, "datetime", "date"):
        return "date", f"{value.year:04}-{value.month:02}-{value.day:02}"
    if _is_a(value, "uuid", "UUID"):
        uuid = sys.modules["uuid"]
        _native.set_uuid_type(uuid.UUID)
        return "uuid", uuid.UUID.__str__(value)
    raise TypeError(
        f"cannot use `{label}` in a key: it has a {type(value).__name__}, not a str, int, float, "
        "bool, bytes, Decimal, UUID, date, datetime, Enum, tuple or None; convert it, or give "
        "`cached` a key function, or a template that omits it or names one of its attributes"
    )


def _is_a(value: object, module: str, name: str) -> bool:
    """Checks a type without importing it. No value can have it until its module is loaded."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def _escaped(label: str, text: str) -> str:
    try:
        text.encode()
    except UnicodeError as error:
        raise ValueError(f"cannot use `{label}` in a key: {error}") from None
    return text.replace("\\", "\\\\").replace(")", "\\)")


def _instant(value: "datetime") -> str:
    utc = sys.modules["datetime"].timezone.utc
    try:
        return (value if value.utcoffset() is None else value.astimezone(utc)).isoformat()
    except OverflowError:
        # The first and last days may be out of range in UTC.
        return value.isoformat()

"""Reads and validates the mesh's settings, from `configure` and then from the environment."""

import ipaddress
import os
import re
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import _native

IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address
if TYPE_CHECKING:
    from datetime import timedelta

    Duration = float | timedelta
else:
    # Importing that module would cost every worker memory.
    Duration = object

# The limit of the wire protocol.
_NAME = re.compile(r"[!-~]{1,64}")
_DURATION_MAX_S = 36_500 * 86_400

# Begins the name of each runtime directory that the pytest plugin creates.
TEST_PREFIX = "weft-pytest-"


@dataclass(frozen=True)
class Settings:
    """Validated settings. Each field has the name of an argument of `configure` or a variable."""

    cluster: str | None = None
    seed: tuple[str, ...] = ()
    key_file: Path | None = None
    key: tuple[str, ...] = field(default=(), repr=False)
    bind: tuple[IpAddress, int | None] | None = None
    advertise: IpAddress | None = None
    horizon: str = "available"
    runtime_dir: Path | None = None

    @property
    def is_networked(self) -> bool:
        """Whether the mesh can include other hosts."""
        return bool(self.seed or self.key or self.bind or self.advertise)

    @property
    def is_test(self) -> bool:
        """Whether the runtime directory belongs to one test process and its children."""
        return self.runtime_dir is not None and self.runtime_dir.name.startswith(TEST_PREFIX)


def read(arguments: Mapping[str, object]) -> Settings:
    """Returns the settings, or raises an error that names a bad one. Empty variables are unset."""
    is_caching(arguments)
    values: dict[str, Any] = {}
    for name in (it.name for it in fields(Settings)):
        source, value = name, arguments.get(name)
        if value is None:
            source = f"WEFT_{name.upper()}"
            value = _variable(source)
        if value is None or (name == "key" and "key_file" in arguments):
            continue
        try:
            if name == "key" and "key" in values:
                raise ValueError("WEFT_KEY_FILE is set too; remove one of them")
            values[name] = _parse(name, value)
            if name == "key_file":
                values["key"] = tuple(_native.read_keys(str(values[name])))
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"invalid {source}: {error}") from None
    return Settings(**values)


def is_caching(arguments: Mapping[str, object]) -> bool:
    """Returns the switch. It is not part of `Settings`, because it can change while joined."""
    if (given := arguments.get("caching")) is not None:
        if not isinstance(given, bool):
            raise TypeError(f"invalid caching: expected True or False, not {given!r}")
        return given
    return switch("WEFT_CACHING")


def switch(variable: str) -> bool:
    """Returns a variable that is on unless it is set otherwise."""
    text = _variable(variable)
    try:
        return text is None or bool(_native.parse_setting("caching", text))
    except ValueError as error:
        raise ValueError(f"invalid {variable}: {error}") from None


def name(value: object) -> str:
    """Validates the name of a cache."""
    if not _NAME.fullmatch(text := _text(value)):
        raise ValueError(f"{text[:80]!r} is not 1 to 64 ASCII characters without spaces")
    return text


def duration(label: str, value: Duration, *, allows_zero: bool = False) -> float:
    """Validates a positive duration, and returns its seconds."""
    seconds: Any = value
    if isinstance(value, getattr(sys.modules.get("datetime"), "timedelta", ())):
        seconds = seconds.total_seconds()
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"{label} must be a number of seconds or a timedelta, not {value!r}")
    if not (0 < seconds < float("inf") or (allows_zero and seconds == 0)):
        raise ValueError(f"{label} must be positive and finite, not {value!r}")
    return float(min(seconds, _DURATION_MAX_S))


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected a str, not {type(value).__name__}")
    return value


def _path(value: Any) -> Path:
    return Path(value).expanduser().absolute()


def _variable(name: str) -> str | None:
    if not (text := os.environ.get(name)):
        return None
    return os.fsdecode(_native.trim_variable(os.fsencode(text))) or None


def _parse(name: str, value: object) -> object:
    """Returns a field of `Settings`. The library has the rules for all but the paths."""
    if name in ("key_file", "runtime_dir"):
        return _path(value)
    if name == "seed" and isinstance(value, Iterable) and not isinstance(value, str):
        value = ",".join(map(_text, value))
    parsed = _native.parse_setting(name, _text(value))
    if name == "bind":
        return ipaddress.ip_address(parsed[0]), parsed[1]
    if name == "advertise":
        return ipaddress.ip_address(parsed)
    return tuple(parsed) if isinstance(parsed, list) else parsed

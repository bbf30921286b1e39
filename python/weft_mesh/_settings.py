"""Reads and validates the mesh's settings, from `configure` and then from the environment."""

import codecs
import ipaddress
import os
import re
import stat
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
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

# The limits of the wire protocol and of the agent's key files.
_NAME = re.compile(r"[!-~]{1,64}")
_KEY = re.compile(r"[0-9a-fA-F]{64}")
_KEYS_MAX = 4
_KEY_FILE_BYTES_MAX = 64 * 1024
_DURATION_MAX_S = 36_500 * 86_400
# Whitespace, and the invisible characters that pasted text carries.
_PADDING = " \t\r\n\xa0\u200b\u200c\u200d\u2060\ufeff"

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
    for name, parse in _PARSERS.items():
        source, value = name, arguments.get(name)
        if value is None:
            source = f"WEFT_{name.upper()}"
            value = os.environ.get(source, "").strip(_PADDING) or None
        if value is None or (name == "key" and "key_file" in arguments):
            continue
        try:
            if name == "key" and "key" in values:
                raise ValueError("WEFT_KEY_FILE is set too; remove one of them")
            values[name] = parse(value)
            if name == "key_file":
                values["key"] = _read_keys(values[name])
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
    text = os.environ.get("WEFT_CACHING", "").strip(_PADDING).lower()
    if text in ("", "on", "true", "yes", "1"):
        return True
    if text in ("off", "false", "no", "0"):
        return False
    raise ValueError(f"invalid WEFT_CACHING: {text[:80]!r} is neither 'on' nor 'off'")


def _read_keys(path: Path) -> tuple[str, ...]:
    """Reads a key file by the agent's rules. Errors never quote its content."""
    if _KEY.fullmatch(path.name):
        raise ValueError("this is a key, not a path; put it in a file or in WEFT_KEY")
    try:
        # Opening a pipe could block forever.
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            mode = os.fstat(descriptor).st_mode
            if not stat.S_ISREG(mode):
                raise ValueError("not a regular file")
            if mode & 0o027:
                raise ValueError("other users can access it; run `chmod 600` on it")
            data = os.read(descriptor, _KEY_FILE_BYTES_MAX + 1)
        finally:
            os.close(descriptor)
        if len(data) > _KEY_FILE_BYTES_MAX:
            raise ValueError("too large for a key file")
        is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        return _keys(data.decode("utf-16" if is_utf16 else "utf-8", errors="replace"))
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from None
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None


def name(value: object) -> str:
    """Validates the name of a cluster or cache."""
    if not _NAME.fullmatch(text := _text(value)):
        raise ValueError(f"{text[:80]!r} is not 1 to 64 ASCII characters without spaces")
    return text


def duration(label: str, value: Duration) -> float:
    """Validates a positive duration, and returns its seconds."""
    seconds: Any = value
    if isinstance(value, getattr(sys.modules.get("datetime"), "timedelta", ())):
        seconds = seconds.total_seconds()
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"{label} must be a number of seconds or a timedelta, not {value!r}")
    if not 0 < seconds < float("inf"):
        raise ValueError(f"{label} must be positive and finite, not {value!r}")
    return float(min(seconds, _DURATION_MAX_S))


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected a str, not {type(value).__name__}")
    return value


def _path(value: Any) -> Path:
    return Path(value).expanduser().absolute()


def _keys(text: object) -> tuple[str, ...]:
    keys = []
    for number, line in enumerate(_text(text).splitlines(), 1):
        # A byte order mark within a line starts a file that was appended.
        for part in line.split("\ufeff"):
            if key := part.partition("#")[0].strip(_PADDING).lower():
                if not _KEY.fullmatch(key):
                    raise ValueError(
                        f"line {number} is not 64 hexadecimal digits; generate a key with "
                        "`weft keys new` or `openssl rand -hex 32`"
                    )
                keys.append(key)
    if not 1 <= len(keys) == len(set(keys)) <= _KEYS_MAX:
        raise ValueError(f"expected 1 to {_KEYS_MAX} different keys, but found {len(keys)}")
    return tuple(keys)


def _seeds(value: object) -> tuple[str, ...]:
    lists = value if isinstance(value, Iterable) and not isinstance(value, str) else [value]
    items = (item.strip(_PADDING) for text in lists for item in _text(text).split(","))
    if not (seeds := tuple(filter(None, items))):
        raise ValueError("the list is empty; give one or more HOST or HOST:PORT")
    for seed in seeds:
        _native.check_seed(seed)
    return seeds


def _ip(value: object) -> IpAddress:
    text = _text(value)
    return ipaddress.ip_address("127.0.0.1" if text == "localhost" else text.strip("[]"))


def _bind(value: object) -> tuple[IpAddress, int | None]:
    text = _text(value)
    match = re.fullmatch(
        r"([^:]*|\[.*\]):([0-9]+)", f"127.0.0.1:{text}" if text.isdigit() else text
    )
    try:
        ip, port = (_ip(match[1] or "0.0.0.0"), int(match[2])) if match else (_ip(text), None)
    except ValueError:
        raise ValueError(f"{text[:80]!r} is not IP, IP:PORT or :PORT") from None
    if port is not None and not 0 < port < 65_536:
        raise ValueError(f"the port must be from 1 to 65535, not {port}")
    return ip, port


def _advertise(value: object) -> IpAddress:
    try:
        ip = _ip(value)
    except ValueError:
        raise ValueError(f"{value!r} is not an IP address; each worker has its own port") from None
    if ip.is_unspecified or ip.is_multicast:
        raise ValueError(f"other hosts cannot send to {ip}; give one of this host's addresses")
    return ip


def _horizon(value: object) -> str:
    if (text := _text(value).lower()) not in ("available", "strict"):
        raise ValueError(f"{value!r} is neither 'available' nor 'strict'")
    return text


_PARSERS: dict[str, Callable[[object], object]] = {
    "cluster": name,
    "seed": _seeds,
    "key_file": _path,
    "key": _keys,
    "bind": _bind,
    "advertise": _advertise,
    "horizon": _horizon,
    "runtime_dir": _path,
}

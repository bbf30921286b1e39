"""The names, signatures and settings of each release still work. See tests/compat/README.md."""

import json
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from django.core.cache import caches
from django.test import override_settings

import weft_mesh as weft
from django_support import BACKENDS
from public_api import breaking_changes, describe, item_of
from support import ROOT, TIMEOUT_S
from weft_mesh import _settings

RELEASES = ["03dc0ac", "714bcfd"]
KEY = "01" * 32


@pytest.mark.parametrize("release", RELEASES)
def test_released_items_keep_their_signatures(release: str) -> None:
    current = describe(inherited=True)
    lines = (ROOT / "tests/compat" / release / "python-api.jsonl").read_text().splitlines()
    assert lines
    changes = [
        f"{path}: {change}"
        for path, item in map(json.loads, lines)
        for change in breaking_changes(item, current.get(path))
    ]
    # The default copies models and responses. An explicit False still shares them.
    assert changes == ["weft_mesh.Cache.__init__: the default of copy is no longer False"]


@pytest.mark.parametrize(
    ("new", "is_breaking"),
    [
        (lambda a, /, b, *, c=1: None, False),
        (lambda renamed, b=0, c=1, *more, d=2, **options: None, False),
        (lambda a, /, b: None, True),
        (lambda a, /, renamed, *, c=1: None, True),
        (lambda a, b, /, *, c=1: None, True),
        (lambda a, /, *, b, c=1: None, True),
        (lambda a, /, d=0, b=0, *, c=1: None, True),
        (lambda a, /, b, *, c=2: None, True),
        (lambda a, /, b, *, c: None, True),
        (lambda a, /, b, *, c=1, d: None, True),
        (None, True),
    ],
)
def test_comparison_permits_only_additions(
    new: Callable[..., None] | None, is_breaking: bool
) -> None:
    old = item_of(lambda a, /, b, *, c=1: None)
    assert any(breaking_changes(old, item_of(new))) == is_breaking


def test_released_instance_attributes_exist() -> None:
    def user(number: int) -> int:
        return number

    cache = weft.Cache("released-attributes")
    cached = cache.cached(user)
    assert (cache.name, cached.__name__, cached.__wrapped__) == (
        "released-attributes",
        "user",
        user,
    )


def test_released_variables_and_arguments_are_read(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    key_file = tmp_path / "key"
    key_file.touch(mode=0o600)
    key_file.write_text(KEY)
    for variable, text, value in [
        ("WEFT_CLUSTER", "shop", "shop"),
        ("WEFT_SEED", "127.0.0.1:1,127.0.0.1:2", ("127.0.0.1:1", "127.0.0.1:2")),
        ("WEFT_KEY_FILE", str(key_file), key_file),
        ("WEFT_KEY", KEY, (KEY,)),
        ("WEFT_BIND", "127.0.0.1:3", (ip_address("127.0.0.1"), 3)),
        ("WEFT_ADVERTISE", "127.0.0.1", ip_address("127.0.0.1")),
        ("WEFT_HORIZON", "available", "available"),
        ("WEFT_HORIZON", "strict", "strict"),
        ("WEFT_RUNTIME_DIR", str(tmp_path), tmp_path),
    ]:
        name = variable.removeprefix("WEFT_").lower()
        assert getattr(_settings.read({name: text}), name) == value
        with monkeypatch.context() as patch:
            patch.setenv(variable, text)
            assert getattr(_settings.read({}), name) == value


@pytest.mark.parametrize(("texts", "value"), [("on true yes 1", True), ("off false no 0", False)])
def test_released_switch_is_read(monkeypatch: pytest.MonkeyPatch, texts: str, value: bool) -> None:
    assert _settings.is_caching({"caching": value}) == value
    for text in texts.split():
        monkeypatch.setenv("WEFT_CACHING", text)
        assert _settings.is_caching({}) == value


def test_released_pytest_fixture_exists(request: pytest.FixtureRequest) -> None:
    # Using the fixture would move all later tests of this process to its mesh.
    assert hasattr(request.config.pluginmanager.get_plugin("weft_mesh"), "weft_clear")


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, {"name": "django.released", "capacity": 10_000, "ttl": 60, "max_staleness": None}),
        (
            {"NAMESPACE": "released-options", "CAPACITY": 50, "TTL": 600, "MAX_STALENESS": 700},
            {"name": "released-options", "capacity": 50, "ttl": 600, "max_staleness": 700},
        ),
        (
            {"NAMESPACE": "released-repeats", "REPEAT_AFTER": 60},
            {"name": "released-repeats", "capacity": 10_000, "ttl": 60, "repeat_after": 60},
        ),
    ],
)
def test_released_django_options_and_invalidations_work(
    tmp_path: Path, options: dict[str, Any], expected: dict[str, Any]
) -> None:
    near = {"BACKEND": "weft_mesh.django.NearCache", "LOCATION": "released", "OPTIONS": options}
    store = {"BACKEND": BACKENDS["file"], "LOCATION": str(tmp_path)}
    with override_settings(CACHES={"default": near, "released": store}):
        assert weft.ready(TIMEOUT_S)
        caches["default"].set("ann", "old", None)
        assert caches["default"].get("ann") == "old"
        caches["released"].set("ann", "new", None)
        # A cache of the same name refuses other settings.
        copies = weft.Cache(**expected)
        assert copies.stats().fills == 1
        # A released worker publishes this key after its write.
        copies.invalidate(":1:ann")
        assert caches["default"].get("ann") == "new"

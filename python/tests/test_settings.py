"""Settings, key files and the errors that name them."""

import os
import random
from ipaddress import ip_address
from pathlib import Path

import pytest

import weft_mesh as weft
from weft_mesh import _project, _settings

KEY, OTHER_KEY = "ab" * 32, "cd" * 32


@pytest.fixture
def key_file(tmp_path):
    path = tmp_path / "a key"
    path.touch(mode=0o600)
    return path


@pytest.mark.parametrize(
    ("option", "value"),
    [
        *[("capacity", value) for value in (0, 2**31 + 1, "10", None, True)],
        *[("ttl", value) for value in (0, -1, float("nan"), float("inf"), "5m", True)],
        ("max_staleness", 0),
        ("copy", "no"),
    ],
)
def test_bad_option_is_named(new_cache, option, value):
    with pytest.raises((TypeError, ValueError), match=option):
        new_cache(**{option: value})


@pytest.mark.parametrize("name", ["", "two words", "é", "x" * 65, "a\n", None])
def test_bad_cache_name_is_named(name):
    with pytest.raises((TypeError, ValueError), match="cache name"):
        weft.Cache(name)


def test_misplaced_decorator_arguments_are_explained(cache):
    with pytest.raises(TypeError, match=r"tags=\['users'\]"):
        cache.cached(tags="users")
    with pytest.raises(TypeError, match=r"key='\{id\}'"):
        cache.cached("{id}")
    with pytest.raises(TypeError, match="directly above"):
        cache.cached(staticmethod(len))


def test_variables_and_arguments_are_read(
    monkeypatch: pytest.MonkeyPatch, key_file: Path, tmp_path: Path
) -> None:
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
def test_switch_is_read(monkeypatch: pytest.MonkeyPatch, texts: str, value: bool) -> None:
    assert _settings.is_caching({"caching": value}) == value
    for text in texts.split():
        monkeypatch.setenv("WEFT_CACHING", text)
        assert _settings.is_caching({}) == value


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("cluster", "my shop"),
        *[("seed", value) for value in ("udp://a", "a:0", "a b", ",", "file:")],
        ("key_file", "/nonexistent/key"),
        *[("bind", value) for value in ("host:1", ":70000", "127.0.0.1:0")],
        *[("advertise", value) for value in ("0.0.0.0", "127.0.0.1:1")],
        ("horizon", "always"),
    ],
)
def test_bad_setting_is_named_by_its_source(monkeypatch, new_cache, name, value):
    with pytest.raises(ValueError, match=f"invalid {name}: "):
        weft.configure(**{name: value})
    cache = new_cache()
    monkeypatch.setenv(f"WEFT_{name.upper()}", value)
    for use in (new_cache, lambda: cache.get_or_load("key", int)):
        with pytest.raises(ValueError, match=f"invalid WEFT_{name.upper()}: "):
            use()


@pytest.mark.parametrize(
    ("text", "ip", "port"),
    [
        ("10.0.0.5", "10.0.0.5", None),
        ("localhost", "127.0.0.1", None),
        ("2001:db8::1", "2001:db8::1", None),
        ("[::]", "::", None),
        ("[::1]:7950", "::1", 7950),
        (":7950", "0.0.0.0", 7950),
        ("7950", "127.0.0.1", 7950),
    ],
)
def test_bind_keeps_the_form_that_names_the_runtime_directory(text, ip, port):
    address, first_port = _settings.read({"bind": text}).bind
    assert (str(address), first_port) == (ip, port)


def test_variable_that_is_not_obeyed_is_named_and_changes_nothing(monkeypatch, cache):
    ignored = {"MIN_MEMBERS": "2", "SEEDS": "a", "ZONE": "a b", "MULTICAST": "239.1.1.1:7946"}
    for name, value in (ignored | {"REGION": "eu", "BROKER": "off", "HTTP": "off"}).items():
        monkeypatch.setenv(f"WEFT_{name}", value)
    assert weft.ready()
    [warning] = [it for it in weft.status().warnings if "have no effect" in it]
    assert all(f"WEFT_{name}" in warning for name in ignored), warning
    assert not any(name in warning for name in ("REGION", "BROKER", "HTTP")), warning


@pytest.mark.parametrize(("text", "is_obeyed"), [("4ms", True), ("4", False)])
def test_send_interval_is_obeyed_or_named_with_its_remedy(monkeypatch, cache, text, is_obeyed):
    monkeypatch.setenv("WEFT_SEND_INTERVAL", text)
    assert weft.ready()
    warnings = [it for it in weft.status().warnings if "WEFT_SEND_INTERVAL" in it]
    assert ["use 0 to 100ms" in it for it in warnings] == ([] if is_obeyed else [True]), warnings


def test_other_hosts_need_a_key(cache):
    weft.configure(bind="0.0.0.0")
    with pytest.raises(ValueError, match="WEFT_KEY_FILE is missing"):
        cache.get_or_load("key", int)


def test_settings_cannot_change_while_joined(cache):
    cache.get_or_load("key", int)
    weft.configure(cluster="test")
    with pytest.raises(RuntimeError, match="before the first use"):
        weft.configure(cluster="other")
    weft.close()
    weft.configure(cluster="other")
    assert weft.ready()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_key_file_is_read_as_people_save_it(key_file, encoding, newline):
    lines = ["# rotated", f"  {KEY.upper()}\xa0 # new", "", OTHER_KEY]
    key_file.write_bytes(newline.join(lines).encode(encoding))
    assert _settings.read({"key_file": key_file}).key == (KEY, OTHER_KEY)


def test_unusable_key_file_is_explained_without_its_content(key_file, tmp_path):
    os.mkfifo(tmp_path / "pipe", 0o600)
    for path, content, mode, message in [
        (key_file, f"\n{KEY}0", 0o600, "line 2: .* 64 hexadecimal digits"),
        (key_file, "", 0o600, "contains no key"),
        (key_file, f"{KEY}\n{KEY}", 0o600, "already in the keyring"),
        (key_file, KEY, 0o644, "chmod 600"),
        (tmp_path / "pipe", "", 0o600, "not a regular file"),
        (KEY, "", 0o600, "looks like a secret"),
    ]:
        key_file.write_text(content)
        key_file.chmod(mode)
        with pytest.raises(ValueError, match=message) as error:
            weft.configure(key_file=path)
        assert KEY not in str(error.value)


def test_arbitrary_text_is_accepted_or_named(cache, key_file):
    rng = random.Random(1)
    parts = [*"{}[]:.,!#\\ \n\0aN²\ud800\ufeff", "127.0.0.1", "7946", "{a}", KEY]
    for _ in range(5_000):
        text = "".join(rng.choices(parts, k=rng.randrange(6)))
        name = rng.choice(["cluster", "seed", "bind", "advertise", "key_file", "template"])
        key_file.write_bytes(text.encode(errors="surrogatepass"))
        message = f"invalid {name}"
        try:
            if name == "template":
                cache.cached(key=text)(lambda a: a)
            else:
                _settings.read({name: key_file if name == "key_file" else text})
        except ValueError as error:
            message = str(error)
        assert message.startswith((f"invalid {name}", f"invalid key {name}")), repr(text)


@pytest.mark.parametrize(
    ("files", "project"),
    [
        (["shop/app.py"], "shop"),
        (["shop/app/db/cache.py", "shop/app/db/__init__.py", "shop/app/__init__.py"], "shop"),
        (["shop/scripts/fix.py", "shop/pyproject.toml"], "shop"),
        (["v/site-packages/shop/db/cache.py", "pyproject.toml"], "v/site-packages/shop"),
    ],
)
def test_project_follows_the_source_file(tmp_path, files, project):
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert _project.of_file(str(tmp_path / files[0])) == tmp_path / project

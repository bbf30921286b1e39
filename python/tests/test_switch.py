"""The switch that turns caching off."""

import pytest

import weft_mesh as weft
from support import worker
from weft_mesh import _native


def is_caching(cache):
    return cache.get_or_load("key", object) is cache.get_or_load("key", object)


def test_reads_start_no_peer_while_caching_is_off(cache, monkeypatch):
    monkeypatch.setenv("WEFT_CACHING", "off")
    assert weft.ready()
    assert not is_caching(cache)
    assert "turned off" in weft.status().problem
    assert _native.running_peer() is None
    weft.configure(caching=True)
    assert is_caching(cache)


def test_switch_hides_stored_values_and_keeps_other_settings(cache):
    weft.configure(cluster="configured")
    assert is_caching(cache)
    name = weft.status().name
    cache.get_or_load("in flight", lambda: weft.configure(caching=False) or 1)
    cache.invalidate("other")
    assert not is_caching(cache)
    assert cache.get("in flight") is None
    assert "turned off" in weft.status().problem
    weft.configure(caching=True)
    assert is_caching(cache)
    assert weft.status().name == name


def test_invalidations_are_published_while_caching_is_off(cache, tmp_path):
    with worker(tmp_path, "import weft_mesh as weft", WEFT_CACHING="off") as writer:
        for _ in range(2):
            assert is_caching(cache)
            writer(f"weft.Cache('{cache.name}').invalidate('key') or weft.flush(60)")
            assert cache.get("key") is None


def test_bad_switch_is_named(new_cache, monkeypatch):
    monkeypatch.setenv("WEFT_CACHING", "sometimes")
    with pytest.raises(ValueError, match="invalid WEFT_CACHING"):
        new_cache()

"""Caches and decorated functions within one process."""

import asyncio
import gc
import inspect
import pickle
import sys
import threading
import weakref

import pytest

import weft_mesh as weft
from support import ROOT, eventually, run

shared = weft.Cache("shared")


@shared.cached(key="double:{number}")
def double(number: int) -> int:
    """Doubles."""
    return 2 * number


class Shop:
    def __init__(self, name):
        self.name = name

    @shared.cached(key="{self.name}:{item}")
    def price(self, item):
        return [self.name, item]

    @shared.cached(key="stock:{item}")
    async def stock(self, item):
        return [item]

    @classmethod
    @shared.cached(key="named:{cls.__name__}:{name}")
    def named(cls, name):
        return cls(name)


class Value:
    pass


def test_hit_returns_the_same_object_until_it_is_invalidated(cache):
    user = cache.cached(key="{id}", tags=["user:{id}", "all"])(lambda db, id: Value())  # noqa: A006
    for invalidate in (
        lambda: user.invalidate(id=42),
        lambda: cache.invalidate(41, 42),
        lambda: cache.invalidate_tag("user:42"),
        cache.clear,
        lambda: asyncio.run(user.invalidate_async(42)),
        lambda: asyncio.run(cache.invalidate_async("42")),
        lambda: asyncio.run(cache.invalidate_tag_async("all")),
        lambda: asyncio.run(cache.clear_async()),
    ):
        first = user("a", 42)
        assert user("b", id=42) is cache.get(42) is cache.get_or_load("42", pytest.fail) is first
        user.invalidate(id=43)
        cache.invalidate_tag("user:43")
        assert user("a", 42) is first
        invalidate()
        assert cache.get(42, "absent") == "absent"


def test_none_is_cached_and_exceptions_are_not(cache):
    outcomes = [None, KeyError("first")]

    @cache.cached
    def lookup():
        if outcome := outcomes.pop():
            raise outcome

    with pytest.raises(KeyError, match="first"):
        lookup()
    assert [lookup(), lookup()] == [None, None]


def test_stats_count_each_call_once(cache):
    function = cache.cached(lambda number: number)
    for number in (1, 1, 2, 1):
        function(number)
    function.invalidate(2)
    assert cache.stats() == weft.Stats(entries=1, hits=2, misses=2, fills=2, invalidated=1)


def test_copy_isolates_callers(new_cache):
    cache = new_cache(copy=True)
    function = cache.cached(lambda number: [number])
    function(1).append("changed"), function(1).append("changed"), cache.get(1).append("changed")
    assert function(1) == [1]
    assert cache.stats().fills == 1
    with pytest.raises(TypeError, match="cannot copy the value for the key 'lock'"):
        cache.get_or_load("lock", threading.Lock)


def test_entry_expires(new_cache):
    cache = new_cache(ttl=0.1)
    cache.get_or_load("key", Value)
    assert cache.stats().fills == 1
    eventually(lambda: cache.get("key"), None)


def test_single_use_results_are_refused(cache):
    with pytest.raises(TypeError, match="generator"):
        cache.cached(lambda: (yield))
    for loader in (lambda: (n for n in [1]), lambda: map(str, [1]), lambda: asyncio.sleep(0)):
        with pytest.raises(TypeError, match="only once"):
            cache.get_or_load("key", loader)


def test_method_binds_its_instance():
    north, south = Shop("north"), Shop("south")
    tea = north.price("tea")
    assert (tea, south.price(item="tea")) == (["north", "tea"], ["south", "tea"])
    south.price.invalidate("tea")
    assert Shop.price(north, "tea") is tea
    for invalidate in (north.price.invalidate, lambda item: Shop.price.invalidate(north, item)):
        tea = north.price("tea")
        invalidate(item="tea")
        assert north.price("tea") is not tea
    assert north.stock.key("tea") == Shop.stock.key("tea") == "stock:tea"
    assert asyncio.run(north.stock("tea")) is asyncio.run(south.stock("tea"))
    assert Shop.named("east") is north.named("east")


def test_decorated_function_looks_like_the_original():
    shop = Shop("north")
    assert (double.__name__, double.__doc__, double.__wrapped__(2)) == ("double", "Doubles.", 4)
    assert str(inspect.signature(double)) == "(number: int) -> int"
    assert str(inspect.signature(shop.price)) == "(item)"
    kinds = map(inspect.iscoroutinefunction, [double, shop.price, Shop.stock, shop.stock])
    assert list(kinds) == [False, False, True, True]
    assert pickle.loads(pickle.dumps(double)) is double
    assert pickle.loads(pickle.dumps(shop.price))("tea") == ["north", "tea"]
    assert len({shop.price, shop.price, Shop("north").price}) == 2


def test_type_checker_sees_the_signature(tmp_path):
    (tmp_path / "typed.py").write_text("""
import weft_mesh as weft
cache = weft.Cache("users")
@cache.cached(key="{number}")
def name(number: int) -> str: return ""
class Shop:
    @cache.cached(key="stock:{item}")
    async def stock(self, item: str) -> int: return 0
async def use() -> None:
    text: str = name(1)
    count: int = await Shop().stock("tea")
    name("1")  # type: ignore[arg-type]
    count = name(1)  # type: ignore[assignment]
    await Shop().stock(1)  # type: ignore[arg-type]
""")
    # Strict mode reports an ignored error that does not occur.
    methods = ROOT / "python/tests/fixtures/typed_methods.py"
    result = run([sys.executable, "-m", "mypy", "--strict", "typed.py", methods], cwd=tmp_path)
    assert "Success" in result.stdout


def test_instance_that_holds_its_own_method_is_collected():
    shop = Shop("north")
    shop.callback = shop.price
    reference = weakref.ref(shop)
    del shop
    gc.collect()
    assert reference() is None


def test_removed_values_are_released_by_a_caller_and_may_use_the_cache(new_cache):
    cache, threads = new_cache(capacity=16), []

    class Finalized:
        def __del__(self):
            threads.append(threading.get_ident())
            cache.get_or_load("finalizer", int)
            cache.invalidate("finalizer")

    for number in range(1_000):
        cache.get_or_load(number, Finalized)
    assert cache.stats().entries <= 16
    cache.clear()
    eventually(lambda: cache.get(0) or len(threads), 1_000)
    assert set(threads) == {threading.get_ident()}


def test_caches_of_one_name_share_entries_and_settings():
    value = shared.get_or_load("key", Value)
    assert weft.Cache("shared").get("key") is value
    with pytest.raises(ValueError, match="already exists with capacity=10000, not 5"):
        weft.Cache("shared", capacity=5)


def test_use_after_close_joins_again_with_empty_caches(cache):
    first = cache.get_or_load("key", Value)
    weft.close()
    assert cache.get("key") is None
    assert first is not cache.get_or_load("key", Value) is cache.get("key")

"""Decorators below `cached`, key functions, and the kinds of function that applications have."""

import asyncio
import contextlib
import dataclasses
import functools
import inspect
import io
import itertools
import sqlite3
import sys
import tempfile
import types
from datetime import timedelta
from unittest import mock

import pydantic
import pytest
import tenacity
import wrapt
from asgiref.sync import sync_to_async

import weft_mesh as weft
from support import eventually


def with_session(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        with contextlib.nullcontext("session") as session:
            return function(session, *args, **kwargs)

    return wrapper


@wrapt.decorator
def with_hidden_session(function, _instance, args, kwargs):
    return function("session", *args, **kwargs)


@contextlib.contextmanager
def traced():
    yield


def orders(session, user_id, page=1):
    return [user_id, page]


def test_wrapper_that_supplies_an_argument_keeps_users_apart(cache):
    cached = cache.cached(key="{user_id}:{page}", tags=["user:{user_id}"])(with_session(orders))
    assert [cached(user, 1) for user in range(100)] == [[user, 1] for user in range(100)]
    for invalidate in (
        lambda: cached.invalidate(user_id=7),
        lambda: cache.invalidate_tag("user:7"),
    ):
        assert cached(7) is cached(user_id=7) is cache.get("7:1")
        invalidate()
        assert cache.get("7:1") is None


def test_wrapper_that_supplies_a_field_of_the_key_prevents_caching(cache, caplog):
    cached = cache.cached(key="{session}:{user_id}")(with_session(orders))
    assert [cached(7, 2), cached(7), cache.stats().fills] == [[7, 2], [7, 1], 0]
    assert caplog.text.count("supplies a parameter that a template names") == 1
    # `invalidate` still takes the parameters that the template names.
    cache.get_or_load("7:2", list)
    cached.invalidate(7, 2)
    assert cache.get("7:2") is None
    with pytest.raises(ValueError, match=r"`user` is not one of the parameters \(user_id, page"):
        cache.cached(key="{user}")(with_session(orders))


def swapped(function):
    return functools.wraps(function)(lambda b, a: function(a, b))


# Each key is what a worker of 0.1.3 gives the call.
@pytest.mark.parametrize(
    ("function", "args", "kwargs", "key"),
    [
        (with_session(lambda session, pk=None: [pk]), (42,), {}, "42:\\N"),
        (with_session(lambda session=None, pk=None: [pk]), (), {"pk": 42}, "\\N:42"),
        (with_session(orders), ("a:b", 2), {}, "a\\:b:2:1"),
        (with_session(lambda session, a, b=1, c=20: [a]), (7, 2), {}, "7:2:1:20"),
        (with_session(lambda session, a, b=1, c=20: [a]), (7, 2), {"c": 3}, "7:2:1:3"),
        (with_session(lambda session, a, b=1, c=20: [a]), (7, 2, 3), {}, "7:2:3:20"),
        (with_session(lambda session, a=1, *, b: [a]), (7,), {"b": 2}, "7:1:2"),
        (swapped(lambda a, b: [a]), (), {"a": 1, "b": 2}, "1:2"),
        (swapped(lambda a, b: [a]), (2, 1), {}, "2:1"),
    ],
)
def test_wrapper_that_moves_arguments_keeps_the_released_default_key(
    cache, function, args, kwargs, key
):
    cached = cache.cached(function)
    assert cached(*args, **kwargs) is cached(*args, **kwargs) is cache.get(key)
    assert cached.key(*args, **kwargs) == key
    cached.invalidate(*args, **kwargs)
    assert cache.get(key) is None


def test_released_default_key_is_invalidated_for_every_form_of_the_call(cache, caplog):
    cached = cache.cached(with_session(lambda session, a, b=1, c=20: [a, b, c]))
    assert "one key for each number of positional arguments" in caplog.text
    assert [cached(7, 2), cached(7, 2, 1), cached(7)] == [[7, 2, 20], [7, 2, 1], [7, 1, 20]]
    calls = [lambda: cached(7, 2), lambda: cached(7, 2, 20), lambda: cached(b=2, a=7)]
    for invalidate in (
        lambda: cached.invalidate(7, 2),
        lambda: cached.invalidate(a=7, b=2),
        lambda: cached.invalidate(7, 2, 20),
    ):
        results = [call() for call in calls]
        invalidate()
        assert not any(call() is result for call, result in zip(calls, results, strict=True))


def test_released_default_key_is_invalidated_by_the_parameters_of_the_function(cache):
    cached = cache.cached(with_session(lambda session, pk=None: [pk]))
    for args, kwargs in [((42, None), {}), ((), {"session": 42})]:
        first = cached(42)
        cached.invalidate(*args, **kwargs)
        assert cached(42) is not first
    cached.invalidate(session=object(), pk=42)
    assert cache.stats().entries == 0


def with_request(function):
    return functools.wraps(function)(lambda request, *args: function(*args))


@pytest.mark.parametrize(
    ("function", "template", "args", "key_args", "key"),
    [
        (with_request(lambda page=1: [page]), None, ("r",), ("r",), "r"),
        (with_request(lambda: [1]), None, (object(),), (), ""),
        (swapped(lambda a, b: [a]), "{a}:{b}", (2, 1), (2, 1), "2:1"),
    ],
)
def test_released_key_that_cannot_be_kept_is_only_invalidated(
    cache, caplog, function, template, args, key_args, key
):
    cached = cache.cached(key=template)(function)
    assert (cached(*args), cache.stats().fills) == ([1], 0)
    assert "is not cached: a decorator below `cached`" in caplog.text
    cache.get_or_load(key, list)
    cached.invalidate(*key_args)
    assert cache.get(key) is None


def test_wrapper_that_takes_an_argument_is_cached_where_no_release_had_a_key(cache):
    by_default = cache.cached(with_request(lambda pk: [pk]))
    by_template = cache.cached(key="page {page}")(with_request(lambda page=1: [page]))
    assert by_default("r", 42) is cache.get("r:42")
    assert by_template(object(), 2) is cache.get("page 2")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("template", "tags", "invalidate"),
    [
        ("{pk}:{page}", [], lambda cache, cached: cached.invalidate("r", 42)),
        ("all", ["pk:{pk}"], lambda cache, cached: cache.invalidate_tag("pk:r")),
    ],
)
def test_call_is_not_cached_if_a_release_put_an_argument_of_the_wrapper_in_its_template(
    cache, caplog, is_async, template, tags, invalidate
):
    rows = ["old"]

    def read(pk, page=1):
        return rows[-1]

    async def read_async(pk, page=1):
        return rows[-1]

    @functools.wraps(read_async)
    async def wrapper(request, *args):
        return await read_async(*args)

    function, run = (wrapper, asyncio.run) if is_async else (with_request(read), str)
    cached = cache.cached(key=template, tags=tags)(function)
    assert run(cached("r", 42)) == "old"
    rows.append("new")
    invalidate(cache, cached)
    assert run(cached("r", 42)) == "new"
    assert caplog.text.count("takes an argument of its own") == 1


def test_argument_of_the_wrapper_filled_a_released_key_despite_a_keyword(cache, caplog):
    def user(pk):
        return pk

    wrapper = functools.wraps(user)(lambda tenant, *args, **kwargs: [tenant, user(*args, **kwargs)])
    cached = cache.cached(key="{pk}")(wrapper)
    assert [cached("acme", pk=1), cached("globex", pk=1)] == [["acme", 1], ["globex", 1]]
    assert "takes an argument of its own" in caplog.text


@pytest.mark.parametrize(
    "wrap",
    [
        lambda f, now: lambda *args, **kwargs: f(*args, tenant=now[0], **kwargs),
        lambda f, now: lambda *args, **kwargs: f(*args, **{"tenant": now[0], **kwargs}),
        lambda f, now: lambda *args: f(*args, tenant=now[0]),
        lambda f, now: lambda *args, tenant=None: f(*args, tenant=tenant or now[0]),
        lambda f, now: lambda pk: f(pk, now[0]),
    ],
)
@pytest.mark.parametrize("options", [{"key": "{tenant}:{pk}"}, {"tags": ["{tenant}"]}])
def test_wrapper_that_supplies_an_optional_field_prevents_caching(cache, caplog, wrap, options):
    def user(pk, tenant=None):
        return [tenant, pk]

    now = ["acme"]
    cached = cache.cached(**options)(traced()(functools.wraps(user)(wrap(user, now))))
    assert cached(1) == ["acme", 1]
    now[0] = "globex"
    assert cached(1) == ["globex", 1]
    assert "supplies a parameter that a template names" in caplog.text


def test_keyword_that_a_wrapper_supplies_leaves_other_fields_cached(cache, caplog):
    def user(pk, session=None):
        return [pk]

    wrapper = functools.wraps(user)(lambda *args, **kwargs: user(*args, session=0, **kwargs))
    assert cache.cached(wrapper)(1) is cache.get("1:\\N")
    assert cache.cached(key="user {pk}")(wrapper)(1) is cache.get("user 1")
    assert not caplog.text


@wrapt.decorator
def forwarding(function, _instance, args, kwargs):
    return function(*args, **kwargs)


def breaking(function):
    """Like pybreaker's decorator, which hands the function to a helper."""
    return functools.wraps(function)(lambda *args, **kw: functools.partial(function, *args)(**kw))


def reversing(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args[::-1], **kwargs))


@wrapt.decorator
def with_hidden_request(function, _instance, args, kwargs):
    return function(*args[1:], **kwargs)


@pytest.mark.parametrize("decorate", [forwarding, breaking])
@pytest.mark.parametrize(("template", "key"), [("{pk}", "42"), ("{pk}:{lang}", "42:en")])
def test_unknown_wrapper_keeps_the_released_hits_with_a_session_per_call(
    cache, caplog, decorate, template, key
):
    user = cache.cached(key=template, tags=["user:{pk}"])(decorate(lambda db, pk, lang="en": [pk]))
    other = user(object(), 43)
    for invalidate in (
        lambda: user.invalidate(pk=42),
        lambda: user.invalidate(42),
        lambda: cache.invalidate_tag("user:42"),
        # Like any other peer, this publishes only the key.
        lambda: cache._table.store.invalidate([key], None, False),
    ):
        assert len({id(it) for it in [user(object(), 42) for _ in range(5)]}) == 1
        assert cache.get(key) == [42]
        invalidate()
        assert cache.get(key) is None
    assert user(object(), 43) is other
    assert not caplog.text


def test_unknown_wrapper_does_not_take_the_default_of_a_field_for_its_value(cache, caplog):
    listing = cache.cached(key="{page}")(forwarding(lambda db, page=1, size=9: [page]))
    second = listing(object(), 2)
    listing.invalidate(page=1)
    assert listing(object(), 2) is second
    # The library's own warnings are logged by a later call.
    weft.status()
    assert listing(object(), 1) == [1]
    assert not caplog.text


@pytest.mark.parametrize(
    ("function", "args", "kwargs"),
    [
        (lambda db, pk, lang="en": [pk], (None,), {}),
        (lambda db, pk, lang="en": [pk], ("replica",), {"lang": "de"}),
        (lambda db, pk, *columns: [pk], (object(),), {}),
        (lambda db, pk, **options: [pk], (object(),), {"timeout": 5}),
    ],
)
def test_unknown_wrapper_keeps_the_released_hits_with_omitted_values(cache, function, args, kwargs):
    user = cache.cached(key="{pk}")(forwarding(function))
    first, other = user(*args, 42, **kwargs), user(*args, 43, **kwargs)
    assert user(*args, 42, **kwargs) is first is cache.get(42)
    user.invalidate(42)
    assert (cache.get(42), user(*args, 43, **kwargs) is other) == (None, True)


@wrapt.decorator
def renaming(function, _instance, _args, kwargs):
    return function(user_id=kwargs["uid"])


@pytest.mark.parametrize(
    ("function", "fields", "call"),
    [
        (with_hidden_session(orders), "{user_id}:{page}", lambda f, pk: f(pk, 1)),
        (
            with_hidden_session(lambda session, user_id=0: [user_id]),
            "{user_id}",
            lambda f, pk: f(pk),
        ),
        (
            with_hidden_session(lambda session, user_id, *rest: [user_id]),
            "{user_id}",
            lambda f, pk: f(pk, 1),
        ),
        (
            with_hidden_request(lambda user_id, page=1, size=9: [user_id]),
            "{user_id}:{page}",
            lambda f, pk: f("request", pk, 1),
        ),
        (reversing(lambda user_id, page: [user_id]), "{user_id}", lambda f, pk: f(1, pk)),
        (renaming(lambda user_id=0, **rest: [user_id]), "{user_id}", lambda f, pk: f(uid=pk)),
    ],
)
def test_unknown_wrapper_that_moves_arguments_gives_no_wrong_value(
    cache, caplog, function, fields, call
):
    cached = cache.cached(key=fields, tags=[f"tag {fields}"])(function)
    assert [call(cached, pk)[0] for pk in (7, 8, 7)] == [7, 8, 7]
    key = fields.format(user_id=7, page=1)
    for invalidate in (
        lambda: cached.invalidate(user_id=7),
        lambda: cache.invalidate(key),
        lambda: cache.invalidate_tag(f"tag {key}"),
    ):
        first = call(cached, 7)
        assert call(cached, 7) is first
        invalidate()
        assert call(cached, 7) is not first
    assert caplog.text.count("could be another argument") == 1


def test_unknown_wrapper_keeps_objects_apart_whose_attributes_a_key_names(cache):
    cached = cache.cached(key="{user.pk}")(with_hidden_session(lambda db, user, to=None: [user.pk]))
    ann, bob, eve = (types.SimpleNamespace(pk=pk) for pk in range(3))
    assert [cached(ann, eve), (first := cached(bob, eve))] == [[0], [1]]
    assert cached(bob, eve) is first
    cached.invalidate(bob)
    assert cached(bob, eve) is not first


@pytest.mark.parametrize("args", [(7,), (7, ["a list"]), (7, "too long for a tag" * 20)])
def test_call_that_does_not_suit_a_template_behind_an_unknown_wrapper_is_not_cached(
    cache, caplog, args
):
    cached = cache.cached(key="{user_id}", tags=["{user_id}"])(with_hidden_session(orders))
    assert (cached(*args)[0], cache.stats().fills) == (7, 0)
    assert caplog.text.count("are not cached, because a decorator") == 1


def test_wrapper_of_unknown_effect_keeps_the_tags_of_shifted_arguments(cache):
    cached = cache.cached(tags=["user:{pk}"])(with_hidden_session(lambda session, pk=None: [pk]))
    first, other = cached(1), cached(2)
    assert cached(1) is first
    cache.invalidate_tag("user:1")
    assert (cached(1) is first, cached(2) is other) == (False, True)


def test_default_key_omits_a_supplied_argument_where_no_release_had_a_key(new_cache):
    for function in (lambda session, pk: [pk], lambda session, pk=Ellipsis: [pk]):
        cache = new_cache()
        assert cache.cached(with_session(function))(42) is cache.get(42)


def test_wrapper_of_unknown_effect_caches_a_call_by_name_without_a_warning(cache, caplog):
    cached = cache.cached(key="{user_id}:{page}")(with_hidden_session(orders))
    assert cached(user_id=7, page=1) is cached(user_id=7, page=1)
    assert not caplog.text


@pytest.mark.parametrize(
    "decorate", [traced(), tenacity.retry, pydantic.validate_call, functools.lru_cache(0)]
)
def test_wrapper_that_forwards_its_arguments_changes_nothing(cache, caplog, decorate):
    cached = cache.cached(key="{user_id}:{page}")(decorate(orders))
    assert cached("a", 7) is cached("b", 7, 1) is cache.get("7:1")
    assert not caplog.text


def test_wrapper_of_unknown_effect_keeps_the_hits_of_a_key_with_every_argument(cache, caplog):
    cached = cache.cached(forwarding(orders))
    assert cached("a", 7) is cached("a", 7) is cache.get("a:7:1")
    assert not caplog.text


def test_wrapper_option_is_not_ignored_by_the_default_key(cache):
    def name(number):
        return f"user{number}"

    @cache.cached
    @functools.wraps(name)
    def shouted(*args, upper=False, **kwargs):
        return name(*args, **kwargs).upper() if upper else name(*args, **kwargs)

    assert [shouted(1), shouted(1, upper=True), cache.get(1)] == ["user1", "USER1", "user1"]


def test_positional_wrapper_option_does_not_change_the_default_key(cache):
    def name(number, prefix="user"):
        return f"{prefix}{number}"

    @cache.cached
    @functools.wraps(name)
    def repeated(number, times=1, *args, **kwargs):
        return name(number, *args, **kwargs) * times

    assert [repeated(1), repeated(1, prefix=2)] == ["user1", "21"]
    assert [repeated(1, 2), repeated(1, times=2), repeated(1, 1, "u")] == ["user1user1"] * 2 + [
        "u1"
    ]
    assert [cache.get("1:user"), cache.get("1:2"), repeated.key(1, 2)] == ["user1", "21", "1:2"]


def test_wrapper_from_partial_binds_its_arguments(cache):
    partial = functools.wraps(orders)(functools.partial(orders, "session"))
    cached = cache.cached(key="{user_id}:{page}")(partial)
    assert [cached(1, 1), cached(2, 1), cache.get("2:1")] == [[1, 1], [2, 1], [2, 1]]


def test_invalid_call_raises_although_its_key_is_cached(cache):
    function = cache.cached(lambda number, page=1: number)
    function(1)
    for args, kwargs in [((1, 1, 1), {}), ((1,), {"pgae": 2}), ((1,), {"number": 2})]:
        with pytest.raises(TypeError, match="argument"):
            function(*args, **kwargs)


def test_key_function_takes_the_arguments_of_the_call(cache):
    class Shop:
        name = "north"

        @cache.cached(key=lambda self, *ids: (self.name, *sorted(ids)), tags=["{self.name}"])
        def stock(self, *ids):
            return set(ids)

    for invalidate in (
        lambda: Shop().stock.invalidate(2, 1),
        lambda: cache.invalidate(("north", 1, 2)),
        lambda: cache.invalidate_tag("north"),
    ):
        first = Shop().stock(1, 2)
        assert Shop().stock(2, 1) is first != Shop().stock(1)
        invalidate()
        assert Shop().stock(1, 2) is not first
    with pytest.raises(TypeError, match="list"):
        cache.cached(key=list)(dict)()


def test_annotation_can_name_the_enclosing_class(cache):
    # Annotations are lazy by default from Python 3.14 on.
    source = "from __future__ import annotations\n" * (sys.version_info < (3, 14))
    source += (
        "class User:\n @cache.cached(key='boss')\n @traced()\n def boss(self) -> User: return self"
    )
    exec(source, scope := {"cache": cache, "traced": traced})
    assert scope["User"]().boss() is scope["User"]().boss()


def test_method_of_a_pydantic_model(cache):
    class User(pydantic.BaseModel):
        id: int

        @cache.cached(key="{self.id}")
        def groups(self):
            return [self.id]

        @classmethod
        @cache.cached(key="{cls.__name__}:{number}")
        def find(cls, number):
            return cls(id=number)

    assert User.find(1).groups() is User(id=1).groups()
    User(id=1).groups.invalidate()
    assert (cache.get(1), list(User.model_fields)) == (None, ["id"])
    assert not inspect.isfunction(User.groups)


@pytest.mark.parametrize("decorate", [lambda cls: cls, dataclasses.dataclass(slots=True)])
def test_class_method_invalidates_for_its_class(cache, decorate):
    @decorate
    class Base:
        @classmethod
        @cache.cached(key="{cls.__name__}:{number}")
        def find(cls, number):
            return cls()

    class Child(Base):
        pass

    base, child = Base.find(1), Child().find(1)
    Child.find.invalidate(number=1)
    assert (Base.find(1) is base, Child.find(1) is child) == (True, False)
    assert not [name for name in vars(Base) if "weft" in name]
    if sys.version_info >= (3, 13):
        assert Base.find.key(Base, 1) == Base.find.key(cls=Base, number=1) == Base.find.key(1)


def test_sync_to_async_function_is_awaited(cache):
    cached = cache.cached(key="{user_id}")(sync_to_async(orders))
    assert asyncio.run(cached("a", 7)) is asyncio.run(cached("b", 7)) is cache.get(7)


def test_iterator_is_returned_without_being_cached(cache, caplog):
    class Stream:
        async def __anext__(self):
            raise StopAsyncIteration

    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        for value in (db.execute("SELECT 1"), reversed([1]), enumerate("a"), iter({}), Stream()):
            assert cache.get_or_load("key", lambda value=value: value) is value
            assert f"a {type(value).__name__} is not cached" in caplog.text
    assert cache.stats().fills == 0


def test_iterator_that_callers_do_not_use_up_still_works(cache, new_cache, caplog):
    class Pages:
        def __iter__(self):
            self.rest = iter([1])
            return self

        def __next__(self):
            return next(self.rest)

    def twice(cache, key, loader, read):
        return [read(cache.get_or_load(key, loader)) for _ in range(2)]

    assert twice(new_cache(copy=True), 0, lambda: reversed([1]), list) == [[1], [1]]
    assert len(set(twice(cache, "mock", mock.MagicMock, id))) == 1
    assert twice(cache, "file", lambda: io.StringIO("a"), list) == [["a"], ["a"]]
    assert twice(cache, "cycle", lambda: itertools.cycle("ab"), next) == ["a", "b"]
    assert twice(cache, "pages", Pages, list) == [[1], [1]]
    assert len(caplog.records) == 3


def test_temporary_file_stays_cached_with_a_warning(cache, caplog):
    with cache.get_or_load(1, tempfile.NamedTemporaryFile) as file:
        assert cache.get(1) is file
    assert "share one position" in caplog.text


def test_reusable_object_that_resembles_an_iterator_is_cached(cache):
    class Pool:
        """Like asyncpg's, whose `fetchmany` runs a query."""

        def fetchmany(self, query, arguments):
            return []

    class Proxy:
        """Like Werkzeug's and wrapt's, which define every special method."""

        __class__ = property(lambda self: type(self.target))

        def __init__(self, target):
            self.target = target

        def __next__(self):
            return next(self.target)

    for key, value in enumerate([Pool(), Proxy({}), itertools.repeat(1)]):
        assert cache.get_or_load(key, lambda value=value: value) is cache.get(key) is value
    for value in (Proxy(reversed([1])), itertools.repeat(1, 2)):
        assert cache.get_or_load("key", lambda value=value: value) is value
        assert cache.get("key") is None


def test_calls_that_keep_replacing_each_other_are_reported(cache, caplog):
    functions = [cache.cached(key=lambda: 1)(lambda n=n: n) for n in range(2)]
    assert [function() for function in functions * 51] == [0, 1] * 51
    assert "replace each other" in caplog.text


def test_ttl_of_a_function_replaces_that_of_the_cache(new_cache):
    for cache_ttl, brief_ttl, lasting_ttl in [(None, 0.05, None), (0.05, None, 3_600)]:
        cache = new_cache(ttl=cache_ttl)
        lasting = cache.cached(key="lasting", ttl=lasting_ttl)(list)
        first = lasting()
        cache.cached(key="brief", ttl=brief_ttl)(list)()
        eventually(functools.partial(cache.get, "brief"), None)
        assert (lasting() is first, cache.stats().fills) == (True, 2)


def failing_after_first(cache):
    """Returns a function whose only result has expired."""
    results = [["first"]]
    function = cache.cached(key="key", tags=["tag"], ttl=0.05)(lambda: results.pop())
    function()
    eventually(lambda: cache.get("key"), None)
    return function


@pytest.mark.parametrize("copy", [False, True])
@pytest.mark.parametrize(
    ("method", "args"), [("invalidate", ["key"]), ("invalidate_tag", ["tag"]), ("clear", [])]
)
def test_grace_serves_an_expired_value_until_it_is_invalidated(
    new_cache, caplog, copy, method, args
):
    async def fail():
        raise OSError

    function = failing_after_first(cache := new_cache(grace=3_600, copy=copy))
    assert function() == asyncio.run(cache.get_or_load_async("key", fail)) == ["first"]
    assert "IndexError" in caplog.text
    assert (cache.get_or_load("derived", function), cache.get("derived")) == (["first"], None)
    getattr(cache, method)(*args)
    with pytest.raises(IndexError):
        function()


@pytest.mark.parametrize("delay", [0, timedelta(0), 0.1, 60])
def test_repeat_after_accepts_its_limits(new_cache, delay):
    assert new_cache(repeat_after=delay).get_or_load(1, int) == 0


def test_grace_ends(new_cache):
    function = failing_after_first(new_cache(grace=timedelta(milliseconds=50)))
    with pytest.raises(IndexError):
        eventually(function, "never")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"grace": 0}, "grace must be positive"),
        ({"grace": 1, "max_staleness": 1}, "remove one"),
        ({"repeat_after": 0.01}, "from 0.1 to 60"),
        ({"repeat_after": -1}, "repeat_after must be"),
        ({"repeat_after": 61}, "from 0.1 to 60"),
    ],
)
def test_unusable_durations_are_refused(new_cache, options, message):
    with pytest.raises(ValueError, match=message):
        new_cache(**options)

"""Key templates, and the text of each type of argument."""

import datetime
import enum
import itertools
import types
import uuid
from decimal import Decimal

import pytest

NOON = datetime.datetime(2024, 2, 9, 12, tzinfo=datetime.timezone.utc)


class Level(enum.IntEnum):
    HIGH = 3


class Colour(str, enum.Enum):
    RED = "red"


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (42, "42"),
        (-(2**70), "-1180591620717411303424"),
        (Level.HIGH, "3"),
        ("Zoë: a\\b", "Zoë: a\\b"),
        ("", ""),
        (Colour.RED, "red"),
        (True, "true"),
        (False, "false"),
        (None, "\\N"),
        ("\\N", "\\\\N"),
        (uuid.UUID("0A1B2C3D-0000-4000-8000-00000000FFFF"), "0a1b2c3d-0000-4000-8000-00000000ffff"),
        (datetime.date(2024, 2, 9), "2024-02-09"),
        (1.5, "\\float(1.5)"),
        (Decimal("1.50"), "\\decimal(1.5)"),
        (b"\xff", "\\bytes(ff)"),
        (enum.Enum("Size", "SMALL").SMALL, "\\enum(Size.SMALL)"),
        (datetime.datetime(2024, 2, 9), "\\datetime(2024-02-09T00:00:00)"),
        (NOON.astimezone(datetime.timezone.max), "\\datetime(2024-02-09T12:00:00+00:00)"),
        ((1, "a)", None, (True,)), "\\tuple(int(1),str(a\\)),none(),tuple(bool(true)))"),
    ],
)
def test_argument_has_a_portable_text(cache, value, text):
    bare, prefixed = cache.cached(lambda x: "bare"), cache.cached(key="p/{x}")(lambda x: "prefixed")
    assert (bare.key(value), prefixed.key(value)) == (text, f"p/{text}")
    bare(value), prefixed(value)
    assert (cache.get(text), cache.get(f"p/{text}")) == ("bare", "prefixed")


@pytest.mark.parametrize("value", [[1], {}, 1j, object(), datetime.time()])
def test_unusable_argument_is_named_before_the_function_runs(cache, value):
    function = cache.cached(lambda shelf: pytest.fail("the function ran"))
    for call in (function, function.invalidate):
        with pytest.raises(TypeError, match=rf"`shelf`.* {type(value).__name__},"):
            call(value)
    with pytest.raises(TypeError, match="`key`"):
        cache.get(value)


def test_text_that_is_not_unicode_or_too_long_is_refused(cache):
    function = cache.cached(tags=["t:{tag}"], key="{text}")(lambda text, tag="": text)
    with pytest.raises(ValueError, match=r"`text`.*surrogate"):
        function("\ud800")
    for call in (function, function.invalidate, cache.get, cache.invalidate):
        with pytest.raises(ValueError, match="65537 bytes"):
            call("x" * 65_537)
    with pytest.raises(ValueError, match="257 bytes"):
        function("x", "t" * 255)
    longest = "x" * 65_536
    assert function(longest) is cache.get(longest)
    function.invalidate(longest)
    assert cache.get(longest) is None


@pytest.mark.parametrize("template", [None, "{a}:{b}", "x{a}::{b}:", "{a}é{b}"])
def test_different_arguments_have_different_keys(cache, template):
    function = cache.cached(key=template)(lambda a, b: None)
    texts = ["".join(it) for size in range(4) for it in itertools.product(":\\Né", repeat=size)]
    pairs = list(itertools.product([None, *texts], repeat=2))
    assert len({function.key(*pair) for pair in pairs}) == len(pairs)


def test_keywords_and_defaults_give_the_same_key_as_positions(cache):
    calls = []

    @cache.cached
    def page(site, /, number=1, *, language="en"):
        calls.append(site)

    page("a"), page("a", 1), page("a", number=1, language="en")
    assert calls == ["a"]
    assert page.key("a") == page.key(site="a", number=1) == "a:1:en"
    with pytest.raises(TypeError, match="missing required argument: 'site'"):
        page()


def test_invalidate_takes_only_the_parameters_of_the_key(cache):
    function = cache.cached(key="{{{user.id}}}")(lambda db, user: None)
    user = types.SimpleNamespace(id=7)
    assert function.key(user) == function.key(user=user) == function.key(db=0, user=user) == "{7}"
    with pytest.raises(TypeError, match=r"uses only \(user\)"):
        function.invalidate(None, user)
    with pytest.raises(TypeError, match="'usr'"):
        function.invalidate(usr=user)
    with pytest.raises(TypeError, match="'user'"):
        function.invalidate()


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{c}", r"`c` is not one of the parameters \(a, b\)"),
        ("{}", "not one of the parameters"),
        ("{rest}", "not one of the parameters"),
        ("{a[0]}", "not one of the parameters"),
        ("{a!r}", "conversion"),
        ("{a:03}", "format"),
        ("{a}{b}", "separator"),
        ("{a", "expected '}'"),
    ],
)
def test_bad_template_is_refused_when_decorating(cache, template, message):
    for options in ({"key": template}, {"key": "{a}", "tags": [template]}):
        with pytest.raises(ValueError, match=message):
            cache.cached(**options)(lambda a, b, *rest: None)


@pytest.mark.parametrize("function", [lambda self, a: 0, lambda *a: 0, lambda **a: 0])
def test_default_key_needs_plain_parameters(cache, function):
    with pytest.raises(TypeError, match="give a template"):
        cache.cached(function)


def test_two_functions_cannot_have_the_same_keys(cache):
    def user(number):
        pass

    def order(serial):
        pass

    cache.cached(user)
    with pytest.raises(ValueError, match=r"key='order:\{serial\}'"):
        cache.cached(order)


def test_function_never_returns_the_result_of_another(cache):
    anything = cache.cached(key="{name}")(lambda name: "public")
    secret = cache.cached(key="secret:{number}")(lambda number: "secret")
    assert [secret(1), anything("secret:1"), secret(1)] == ["secret", "public", "secret"]
    closures = [cache.cached(key="closure")(lambda n=n: n) for n in range(2)]
    assert [closure() for closure in closures] == [0, 1]


@pytest.mark.parametrize(
    ("first", "second"),
    [(0.0, -0.0), (Decimal(10), Decimal("10.0")), (NOON, NOON.astimezone(datetime.timezone.max))],
)
def test_equal_values_share_their_invalidation_but_not_their_result(cache, first, second):
    function = cache.cached(lambda value: [str(value)])
    assert [function(first), kept := function(second)] == [[str(first)], [str(second)]]
    assert function(second) is kept
    function.invalidate(first)
    assert function(second) is not kept


@pytest.mark.parametrize("value", [uuid.UUID(int=1), NOON.date(), NOON, "en-GB", True, None, 1.5])
def test_tag_matches_an_f_string_and_its_escaped_text(cache, value):
    function = cache.cached(key="org-{a}-user-{b}", tags=["org-{a}-user-{b}"])(lambda a, b=7: [])
    for tag in (f"org-{value}-user-7", function.key(value)):
        first = function(value)
        assert function(value) is first
        cache.invalidate_tag(tag)
        assert function(value) is not first

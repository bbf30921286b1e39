"""Generates signatures, wrappers and calls, and compares cached results with uncached ones."""

import asyncio
import collections
import datetime as dt
import enum
import functools
import itertools
import uuid
from dataclasses import dataclass
from decimal import Decimal

from hypothesis import HealthCheck, given, seed, settings
from hypothesis import strategies as st

import weft_mesh as weft

SETTINGS = settings(database=None, deadline=None, suppress_health_check=list(HealthCheck))
Point = collections.namedtuple("Point", "x")
Colour, Twin = enum.Enum("Colour", "RED GREEN"), enum.Enum("Colour", {"RED": 2})
NOON = dt.datetime(2024, 2, 9, 12, tzinfo=dt.timezone.utc)
# Values that are equal or print alike. No string has the text of an int, bool, UUID or date.
LOOKALIKES = [
    [1, 2, 3],
    [1, True, 1.0, Decimal(1), Decimal("1.0"), "1.0", b"1", "\\float(1.0)"],
    [0.0, -0.0, Decimal("0"), Decimal("-0"), float("nan"), Decimal("NaN")],
    [None, "\\N", "", ":", "\\", "a:", ":a"],
    [(), ((),), (1,), ("1",), Point(1), ("a", "b"), ("a),str(b",), (uuid.UUID(int=1),)],
    [Colour.RED, Colour.GREEN, Twin.RED, "Colour.RED"],
    [NOON, NOON.astimezone(dt.timezone.max), NOON.replace(tzinfo=None), NOON.date()],
]
# The parameters and the body of each wrapper, and whether its function starts with `session`.
WRAPPERS = {
    "forwards": ("*args, **kwargs", "return f(*args, **kwargs)", False),
    "logs": (
        "*args, **kwargs",
        "repr((f.__name__, args, kwargs)); return f(*args, **kwargs)",
        False,
    ),
    "supplies": ("*args, **kwargs", "return f(object(), *args, **kwargs)", True),
    "names": ("a, *args, **kwargs", "return f(None, a, *args, **kwargs)", True),
    "renames": ("x, *args, **kwargs", "return f(x, *args, **kwargs)", False),
    "swaps": ("b, a, *args, **kwargs", "return f(a, b, *args, **kwargs)", False),
    "fixes": ("a, b=2", "return f(None, a, b)", True),
    "consumes": ("x, *args, **kwargs", "return f(*args, **kwargs)", False),
    "defaults": ("*args, **kwargs", "return f(*args, **{'b': 2, **kwargs})", False),
    "appends": ("*args, **kwargs", "return f(*args, 2, **kwargs)", False),
    "rebinds": ("*args, **kwargs", "args = (None, *args); return f(*args, **kwargs)", True),
    "slices": ("*args, **kwargs", "return f(*args[1:], **kwargs)", False),
    "reverses": ("*args, **kwargs", "return f(*reversed(args), **kwargs)", False),
    "delegates": ("*args, **kwargs", "return partial(f, None)(*args, **kwargs)", True),
}
# Calls through these must also be cached, and be removed by the obvious invalidation.
UNDERSTOOD = {"forwards", "logs", "supplies"}

_cache = weft.Cache("equivalence")
_numbers = itertools.count()


@dataclass
class Case:
    source: str
    wrappers: list[str]
    used: list[str]
    key: str
    is_async: bool
    calls: list[tuple[tuple, dict]]


@st.composite
def cases(draw):
    names = ["a", "b", "c"][: draw(st.integers(1, 3))]
    wrappers = draw(st.lists(st.sampled_from(list(WRAPPERS)), max_size=1))
    for _ in range(draw(st.integers(0, 1))):
        wrappers.insert(draw(st.integers(0, len(wrappers))), "forwards")
    key = draw(st.sampled_from(["default", "template", "template", "function"]))
    subsets = st.lists(st.sampled_from(names), min_size=1, unique=True)
    used = draw(subsets) if key == "template" else names
    required = draw(st.integers(0, len(names)))
    parameters = [name if at < required else f"{name}=1" for at, name in enumerate(names)]
    for marker, last in draw(st.lists(st.sampled_from([("/", 0), ("*", 1)]), max_size=1)):
        parameters.insert(draw(st.integers(1, len(names))) - last, marker)
    parameters = ["session"] * any(WRAPPERS[it][2] for it in wrappers) + parameters
    parameters += ["**rest"] * (key == "template" and draw(st.booleans()))
    is_async = draw(st.booleans())
    result = ", ".join(f"{name}={name}" for name in used)
    source = f"{'async ' * is_async}def f({', '.join(parameters)}): return dict({result})"
    values = st.sampled_from(draw(st.sampled_from(LOOKALIKES)))
    calls = []
    for count in draw(st.lists(st.integers(0, len(names) + 1), min_size=8, max_size=12)):
        keywords = [it for it in names[count:] if it in names[:required] or draw(st.booleans())]
        keywords += draw(st.sampled_from([[], [], [], ["a"], ["x"]]))
        calls.append((draw(st.tuples(*[values] * count)), {it: draw(values) for it in keywords}))
    return Case(source, wrappers, used, key, is_async, calls)


def build(case):
    scope = {"wraps": functools.wraps, "partial": functools.partial}
    exec(case.source, scope)
    for parameters, body, _ in map(WRAPPERS.get, case.wrappers):
        text = f"def wrapper({parameters}): {body}"
        text = f"async {text.replace('return', 'return await')}" if case.is_async else text
        exec(f"def wrap(f):\n @wraps(f)\n {text}\n return wrapper\nf = wrap(f)", scope)
    return scope["f"]


def check(case, run, seen):
    plain, is_understood = build(case), UNDERSTOOD.issuperset(case.wrappers)
    keys = {
        "default": None,
        "template": f"{next(_numbers)}/" + ":".join(f"{{{it}}}" for it in case.used),
        "function": lambda *args, **kwargs: (args, tuple(kwargs.items())),
    }
    calls = []
    for args, kwargs in case.calls:
        try:
            calls.append((args, kwargs, run(plain(*args, **kwargs))))
        except TypeError:
            seen["invalid"] += 1
    if not calls:
        return
    cached = _cache.cached(key=keys[case.key])(plain)
    for args, kwargs, expected in calls:
        result = run(cached(*args, **kwargs))
        assert repr(result) == repr(expected), (args, kwargs)
        is_hit = run(cached(*args, **kwargs)) is result
        assert is_hit or not is_understood
        seen["hits" if is_hit else "uncached"] += 1
    for args, kwargs, expected in calls if is_understood else ():
        result = run(cached(*args, **kwargs))
        if case.key == "function":
            cached.invalidate(*args, **kwargs)
        else:
            cached.invalidate(**expected)
        assert run(cached(*args, **kwargs)) is not result


def test_cached_call_returns_what_the_function_does():
    loop, seen = asyncio.new_event_loop(), collections.Counter()

    @seed(1)
    @settings(SETTINGS, max_examples=600)
    @given(cases())
    def compare(case):
        check(case, loop.run_until_complete if case.is_async else lambda result: result, seen)

    compare()
    loop.close()
    assert seen["hits"] > 1_000
    assert seen["uncached"] > 20


def test_unequal_values_have_different_keys(cache):
    function, owners = cache.cached(lambda value: value), {}
    leaves = st.one_of(
        st.sampled_from([None, True, *Colour]),
        st.integers(),
        st.text("\\(),:1str"),
        st.binary(),
        st.floats(allow_nan=False),
        st.decimals(allow_nan=False),
        st.datetimes(timezones=st.sampled_from([None, dt.timezone.utc, dt.timezone.min])),
    )

    @seed(1)
    @settings(SETTINGS, max_examples=300)
    @given(st.recursive(leaves, lambda inner: st.lists(inner, max_size=3).map(tuple)))
    def compare(value):
        assert owners.setdefault(function.key((value,)), value) == value

    compare()

"""Finds out how a decorator's wrapper passes `*args` on, from its bytecode.

`functools.wraps` gives a wrapper the signature of the wrapped function, even if it inserts an
argument. Only calls of the form `function(a, b, *args, ...)` are recognised. Anything else, which
includes the bytecode of a future Python, is reported as unknown.
"""

import contextlib
import dis
import inspect
import sys
from types import FunctionType

# An instruction's name, its argument and its effect on the depth of the stack.
_Step = tuple[str, object, int]

_TO_TUPLE = ("LIST_TO_TUPLE", "CALL_INTRINSIC_1")


def leading_arguments(wrapper: FunctionType, wrapped: object) -> int | None:
    """Returns the number of arguments before `*args` in every call of `wrapped`, if known."""
    args, steps, names = inspect.getargs(wrapper.__code__).varargs, _steps(wrapper), set()
    for name, cell in zip(wrapper.__code__.co_freevars, wrapper.__closure__ or (), strict=True):
        # A cell can be empty.
        with contextlib.suppress(ValueError):
            if cell.cell_contents is wrapped:
                names.add(name)
    counts = {
        _count_leading(steps[at + 1 :], ("load", args, 1))
        for at, (name, argument, _) in enumerate(steps)
        if name == "load" and argument in names and steps[at + 1][0] != "LOAD_ATTR"
    }
    return counts.pop() if len(counts) == 1 and ("store", args, -1) not in steps else None


def keeps_keywords(wrapper: FunctionType) -> bool:
    """Returns whether the wrapper only ever passes `**kwargs` on, without adding to them."""
    steps, kwargs = _steps(wrapper), inspect.getargs(wrapper.__code__).varkw
    return all(
        steps[at - 1] == ("BUILD_MAP", 0, 1)
        and [it[0] for it in steps[at : at + 3]] == ["load", "DICT_MERGE", "CALL_FUNCTION_EX"]
        for at, (name, argument, _) in enumerate(steps)
        if name in ("load", "store") and argument == kwargs
    )


def texts(wrapper: FunctionType) -> set[str]:
    """Returns the wrapper's constant strings, which include the keywords of its calls."""
    groups = (it if isinstance(it, tuple) else (it,) for it in wrapper.__code__.co_consts)
    return {it for group in groups for it in group if isinstance(it, str)}


def _steps(function: FunctionType) -> list[_Step]:
    """Returns the instructions, with one name for all loads of variables, and one for stores."""
    steps: list[_Step] = []
    for it in dis.get_instructions(function.__code__):
        if it.opcode in dis.haslocal or it.opcode in dis.hasfree:
            # One instruction can access two variables, as in STORE_FAST_LOAD_FAST.
            variables = it.argval if isinstance(it.argval, tuple) else [it.argval]
            verbs = [word for word in it.opname.lower().split("_") if word in ("load", "store")]
            for verb, variable in zip(verbs, variables, strict=False):
                steps.append((verb, variable, 1 if verb == "load" else -1))
        elif it.opcode in dis.hasjrel or it.opcode in dis.hasjabs:
            steps.append(("jump", None, 0))
        elif it.opname not in ("EXTENDED_ARG", "NOP"):
            steps.append((it.opname, it.arg, dis.stack_effect(it.opcode, it.arg)))
    return steps


def _count_leading(steps: list[_Step], load_args: _Step) -> int | None:
    """Reads the steps that follow a load of the wrapped function."""
    # From Python 3.13 on, the empty slot for `self` follows the function.
    steps = steps[1:] if sys.version_info >= (3, 13) and steps[0][0] == "PUSH_NULL" else steps
    if steps[0] == load_args:
        return 0 if _ends_in_call(steps[1:]) else None
    depth = 0
    for at, (name, argument, effect) in enumerate(steps):
        if (name, argument) == ("BUILD_LIST", depth) and steps[at + 1] == load_args:
            is_last = steps[at + 2][0] == "LIST_EXTEND" and steps[at + 3][0] in _TO_TUPLE
            return depth if is_last and _ends_in_call(steps[at + 4 :]) else None
        if (depth := depth + effect) <= 0 or name == "jump":
            break
    return None


def _ends_in_call(steps: list[_Step]) -> bool:
    """Returns whether the top of the stack stays as it is until it becomes a call's arguments."""
    depth = 0
    for name, _, effect in steps:
        if name == "CALL_FUNCTION_EX" and depth + effect < 0:
            return True
        if (depth := depth + effect) <= 0 or name == "jump":
            break
    return False

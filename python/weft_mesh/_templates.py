"""Parses key and tag templates such as `user:{id}`. The native module formats them."""

import dataclasses
import inspect
import string
from collections.abc import Mapping
from dataclasses import dataclass
from inspect import Parameter

from . import _native

_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


@dataclass(frozen=True)
class Field:
    """A parameter or one of its attributes, and the literal text that follows it."""

    label: str
    parameter: str
    # None for a keyword-only parameter.
    position: int | None
    # Has the parameter's default value, if there is one.
    default: tuple[object, ...]
    attributes: tuple[str, ...]
    suffix: str = ""


@dataclass(frozen=True)
class Template:
    """A template whose fields are bound to a function's parameters."""

    prefix: str
    fields: tuple[Field, ...]

    @property
    def shape(self) -> tuple[str, ...]:
        """The literal parts, which are all that distinguishes the keys of two templates."""
        return (self.prefix, *(field.suffix for field in self.fields))

    def compile(self) -> _native.Template:
        """Returns the formatter."""
        # A value ends at the first character of the text after it, unless that is escaped.
        separators = sorted({field.suffix[0] for field in self.fields[:-1]})
        return _native.Template(self.prefix, self.fields, ["\\", *separators] if separators else [])


def of_all_parameters(signature: inspect.Signature) -> str:
    """Returns the default key template."""
    for position, parameter in enumerate(signature.parameters.values()):
        if parameter.kind in _VARIADIC or (position == 0 and parameter.name in ("self", "cls")):
            raise TypeError(
                f"`{parameter}` cannot be part of a key; give a template that names what "
                "identifies the result, such as key='{id}' or key='{self.tenant}:{id}'"
            )
    return ":".join(f"{{{name}}}" for name in signature.parameters)


def parse(role: str, text: object, signature: inspect.Signature) -> Template:
    """Parses the template of a `key` or a `tag`, or raises an error that quotes it."""
    if not isinstance(text, str):
        raise TypeError(f"a {role} template must be a str such as 'user:{{id}}', not {text!r}")
    literals = [""]
    fields: list[Field] = []
    try:
        text.encode()
        for literal, label, specification, conversion in string.Formatter().parse(text):
            literals[-1] += literal
            if label is None:
                continue
            if specification or conversion:
                raise ValueError(f"the field `{label}` cannot have a format or a conversion")
            # Escaping either of these characters would give the text of None.
            if fields and literals[-1][:1] in ("", "\\", "N"):
                raise ValueError(f"put a separator such as ':' before the field `{label}`")
            fields.append(_field(label, signature.parameters))
            literals.append("")
    except ValueError as error:
        raise ValueError(f"invalid {role} template {text!r}: {error}") from None
    pairs = zip(fields, literals[1:], strict=True)
    return Template(literals[0], tuple(dataclasses.replace(it, suffix=end) for it, end in pairs))


def _field(label: str, parameters: Mapping[str, Parameter]) -> Field:
    name, *attributes = label.split(".")
    parameter = parameters.get(name)
    if not parameter or parameter.kind in _VARIADIC or not all(map(str.isidentifier, attributes)):
        names = ", ".join(it.name for it in parameters.values() if it.kind not in _VARIADIC)
        raise ValueError(f"`{label}` is not one of the parameters ({names}) or an attribute of one")
    return Field(
        label=label,
        parameter=name,
        position=None if parameter.kind is Parameter.KEYWORD_ONLY else list(parameters).index(name),
        default=() if parameter.default is Parameter.empty else (parameter.default,),
        attributes=tuple(attributes),
    )

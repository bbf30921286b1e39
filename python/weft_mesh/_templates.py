"""Parses key and tag templates such as `user:{id}`. The native module formats them."""

import contextlib
import functools
import string
from collections.abc import Iterable
from typing import Any

from . import _keys, _native
from ._signatures import VARIADIC, Signature


class Field:
    """A parameter or one of its attributes, and the literal text that follows it."""

    def __init__(self, label: str, signature: Signature) -> None:
        name, *attributes = label.split(".")
        names = [it.name for it in signature.parameters.values() if it.kind not in VARIADIC]
        if name not in names or not all(map(str.isidentifier, attributes)):
            raise ValueError(
                f"`{label}` is not one of the parameters ({', '.join(names)}) or an attribute of "
                "one"
            )
        self.label, self.parameter, self.attributes, self.suffix = label, name, attributes, ""
        # None for a keyword-only parameter.
        self.position = signature.positional.index(name) if name in signature.positional else None
        # Has the parameter's default value, if there is one.
        self.default = (signature.defaults[name],) if name in signature.defaults else ()


class Template:
    """The template of a `key` or a `tag`, whose fields are bound to a function's parameters."""

    def __init__(self, role: str, text: object, signature: Signature) -> None:
        if not isinstance(text, str):
            raise TypeError(f"a {role} template must be a str such as 'user:{{id}}', not {text!r}")
        try:
            prefix, fields = _parse(text, signature)
        except ValueError as error:
            raise ValueError(f"invalid {role} template {text!r}: {error}") from None
        self.text, self._role, self._signature, self._fields = text, role, signature, fields
        self.parameters = {field.parameter for field in fields}
        self.whole_parameters = {field.parameter for field in fields if not field.attributes}
        # The literal parts, which are all that distinguishes the keys of two templates.
        self.shape = (prefix, *(field.suffix for field in fields))
        # A value ends at the first character of the text after it, unless that is escaped.
        separators = sorted({field.suffix[0] for field in fields[:-1]})
        escaped = ["\\", *separators] if separators else []
        self.native = _native.Template(prefix, fields, escaped, _keys.describe)

    def tags(self, named: dict[str, Any]) -> list[str]:
        """Returns the tag's text, and also what an f-string gives for the same arguments.

        For a key, this is the tag of the entries that may have it as their true key.
        """
        if self._role == "key":
            return [_keys.alias(self.native.format(named)[0])]
        text = _keys.check_tag(self.native.format(named)[0])
        plain = self.text.format_map(self._signature.defaults | named)
        # No invalidation can name a text of another size.
        return [text, plain] if 1 <= len(plain.encode()) <= _keys.TAG_BYTES_MAX else [text]

    def possible_tags(self, namings: Iterable[dict[str, Any]]) -> list[str]:
        """Returns the tags for those ways to name the arguments that suit the fields."""
        tags = []
        for named in namings:
            with contextlib.suppress(Exception):
                tags += self.tags(named)
        return tags

    def describe(self, arguments: dict[int | str, Any]) -> list[object]:
        """Returns the texts of all that the fields could take from these arguments."""
        texts: list[object] = []
        for place, value in arguments.items():
            paths: list[list[str]] = [[]] if _keys.has_key_type(value) else []
            for path in paths + [it.attributes for it in self._fields if it.attributes]:
                with contextlib.suppress(Exception):
                    texts.append(
                        (place, _keys.describe("", functools.reduce(getattr, path, value)))
                    )
        return texts


def of_all_parameters(signature: Signature) -> str:
    """Returns the default key template."""
    for position, parameter in enumerate(signature.parameters.values()):
        if parameter.kind in VARIADIC or (position == 0 and parameter.name in ("self", "cls")):
            raise TypeError(
                f"`{parameter}` cannot be part of a key; give a template that names what "
                "identifies the result, such as key='{id}' or key='{self.tenant}:{id}', or a key "
                "function"
            )
    return ":".join(f"{{{name}}}" for name in signature.parameters)


def _parse(text: str, signature: Signature) -> tuple[str, list[Field]]:
    text.encode()
    prefix = ""
    fields: list[Field] = []
    for literal, label, specification, conversion in string.Formatter().parse(text):
        if fields:
            fields[-1].suffix += literal
        else:
            prefix += literal
        if label is None:
            continue
        if specification or conversion:
            raise ValueError(f"the field `{label}` cannot have a format or a conversion")
        # Escaping either of these characters would give the text of None.
        if fields and fields[-1].suffix[:1] in ("", "\\", "N"):
            raise ValueError(f"put a separator such as ':' before the field `{label}`")
        fields.append(Field(label, signature))
    return prefix, fields

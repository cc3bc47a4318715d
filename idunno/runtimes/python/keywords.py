# The parameters that callers may pass to a model's functions.
#
# Rule 1: they are the keyword-only arguments, and those that model.toml lists. Any other argument
#         may be an internal setting, as may one whose name begins with an underscore.
# Rule 2: annotations are read as strings, so a module need not import what they name.
from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from idunno.models.signature import Parameter
from idunno.runner.interface.model_code import signature_of, without_alias

_TYPES: Final = {
    r"str|literal\[('[^']*',?)+\]": "str",
    r"bool": "bool",
    r"int|literal\[(-?\d+,?)+\]": "int",
    r"float": "float",
    r"int\|float|float\|int": "number",
    r"(dict|mapping)(\[[^|]*\])?": "dict",
}
"""Patterns for an annotation in lower case and without module names."""
_LIST: Final = re.compile(r"(?:list|sequence|tuple)(?:\[([^|]*?)(?:,\.\.\.)?\])?")
_BY_DEFAULT: Final = {
    str: "str",
    bool: "bool",
    int: "number",
    float: "float",
    dict: "dict",
    list: "list",
    tuple: "list",
}
"""Without an annotation. The default 1 does not rule out 0.5."""


def input_arguments(function: Callable[..., Any], listed: Collection[str] = ()) -> list[inspect.Parameter]:
    """The arguments for the input and for what `load` has returned."""
    arguments = signature_of(function).parameters.values()
    required = [one for one in arguments if one.default is one.empty and one.kind is not one.VAR_KEYWORD]
    found = [one for one in required if one.name == "model" or not _is_parameter(one, listed)]
    if all(one.name == "model" for one in found):  # the input may be keyword-only too
        found += [one for one in required if one not in found][:1]
    return [one for one in required if one in found]


def parameters_of(function: Callable[..., Any], listed: Sequence[str]) -> list[Parameter]:
    """`listed`: the names in model.toml."""
    arguments = signature_of(function).parameters
    inputs = [one.name for one in input_arguments(function, listed)]
    by_keyword = [one for one in arguments.values() if one.kind in (one.KEYWORD_ONLY, one.POSITIONAL_OR_KEYWORD)]
    found = [_parameter(one, function) for one in by_keyword if one.name not in inputs and _is_parameter(one, listed)]
    if any(one.kind is one.VAR_KEYWORD for one in arguments.values()):
        found += [Parameter(name, nullable=True) for name in listed if name not in arguments]
    return found


def _is_parameter(argument: inspect.Parameter, listed: Collection[str]) -> bool:
    return argument.name in listed or (argument.kind is argument.KEYWORD_ONLY and not argument.name.startswith("_"))


def _parameter(argument: inspect.Parameter, function: Callable[..., Any]) -> Parameter:
    required = argument.default is argument.empty
    plain = re.sub(r"\w+\.(?=\w)|\s", "", annotation_of(argument, function)).replace('"', "'").strip("'").lower()
    plain = re.sub(r"^annotated\[(\w+(\[.*?\])?(\|none)?),.*", r"\1", plain)
    plain = re.sub(r"^union\[([\w,]*)\]$", lambda union: union[1].replace(",", "|"), plain)
    inner = re.sub(r"^optional\[(.*)\]$|^none\||\|none(type)?$", r"\1", plain)
    type_ = _type(inner) if plain else _BY_DEFAULT.get(type(argument.default), "")
    nullable = inner != plain or argument.default is None or not type_
    return Parameter(argument.name, type_, None if required else argument.default, required, nullable)


def _type(plain: str) -> str:
    if (items := _LIST.fullmatch(plain)) is not None:
        return f"list[{item}]" if (item := _type(items[1] or "")) else "list"
    return next((type_ for pattern, type_ in _TYPES.items() if re.fullmatch(pattern, plain)), "")


def annotation_of(argument: inspect.Parameter, function: Callable[..., Any]) -> str:
    """The annotation as it is written; "": there is none."""
    annotation = argument.annotation
    if isinstance(annotation, str):  # perhaps the name of an alias
        annotation = getattr(function, "__globals__", {}).get(annotation, annotation)
    if (annotation := without_alias(annotation)) is argument.empty:
        return ""
    return annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)

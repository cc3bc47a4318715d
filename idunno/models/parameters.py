# Checks a caller's parameters against those that a model declares
# (docs/reference/request-options.md).
#
# Rule 1: a query string and a command line have only text. So a string is converted to the declared
#         type, and stays a string if that is `str` or unknown. No other value changes its kind.
from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.text import masked
from idunno.models.columns import listed
from idunno.models.options import Options
from idunno.models.signature import Parameter, Signature

TYPES: Final[dict[str, tuple[type, ...]]] = {
    "str": (str,),
    "bool": (bool,),
    "int": (int,),
    "float": (float,),
    "number": (int, float),
    "list": (list,),
    "dict": (dict,),
}
"""The values of each type. A list may name the type of its items, as in "list[int]"."""
DEFAULT_BYTES_MAX: Final = 1_000
"""A longer default is not shown: each node keeps each signature."""
CONTRIBUTIONS: Final = "contributions"
"""A parameter of every model that declares none of this name, and the output that it adds. No
signature lists it, since a model with parameters has its requests read more slowly."""
BASE_VALUE: Final = "base_value"
CONTRIBUTION_OUTPUTS: Final = (CONTRIBUTIONS, BASE_VALUE, "feature_names")
"""Only tensors have the last one."""
CONTRIBUTION_KINDS: Final = ("sklearn", "xgboost", "lightgbm", "catboost", "mlflow", "mlserver")
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}


def bind(declared: Sequence[Parameter], given: Mapping[str, Any]) -> dict[str, Any]:
    """The keyword arguments for the model. Raises InvalidArgument."""
    by_name = {one.name: one for one in declared}
    check_declared(by_name, given)
    if missing := [one.name for one in declared if one.required and one.name not in given]:
        raise InvalidArgument(f"the model needs the parameter {listed(missing)}: see `idunno docs request-options`")
    return {name: _value(by_name[name], value) for name, value in given.items()}


def for_model(signature: Signature, given: Mapping[str, Any]) -> tuple[dict[str, Any], bool]:
    """As `bind`, and whether to add contributions. Raises InvalidArgument."""
    if CONTRIBUTIONS not in given or declares_contributions(signature):
        return bind(signature.parameters, given), False
    is_wanted = wants_contributions(given)
    if is_wanted and (signature.contributions is False or signature.kind not in CONTRIBUTION_KINDS):
        why = signature.why_no_contributions or f"its kind is {signature.kind}"
        raise InvalidArgument(
            f"this model has no contributions, because {why}: they are for XGBoost, LightGBM, CatBoost and "
            "scikit-learn's linear models; see `idunno docs request-options`"
        )
    return bind(signature.parameters, without_contributions(given)), is_wanted


def of_request(signature: Signature, chosen: Options) -> tuple[dict[str, Any], bool]:
    """As `for_model`, with those of the offered parameters that the model takes."""
    if not (signature.parameters or chosen.params or chosen.offered):
        return {}, False
    names = (CONTRIBUTIONS, *(one.name for one in signature.parameters))
    return for_model(
        signature, {name: chosen.offered[name] for name in names if name in chosen.offered} | chosen.params
    )


def declares_contributions(signature: Signature | None) -> bool:
    """Whether the model has a parameter of its own with that name."""
    return signature is not None and any(one.name == CONTRIBUTIONS for one in signature.parameters)


def wants_contributions(given: Mapping[str, Any]) -> bool:
    """Raises InvalidArgument."""
    return bool(_value(Parameter(CONTRIBUTIONS, "bool"), given.get(CONTRIBUTIONS, False)))


def without_contributions(given: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in given.items() if name != CONTRIBUTIONS}


def check_stage_contributions(mode: str, output: str) -> None:
    """For the last stage of an application, whose models add them. Raises InvalidArgument."""
    if output or mode in ("vote", "mean"):
        what = f"returns only {output}" if output else f"is a {mode}"
        raise InvalidArgument(f"its last stage {what}, and so has no contributions: request them from its models")


def check_declared(declared: Iterable[str], given: Iterable[str]) -> None:
    """Raises InvalidArgument."""
    names = list(declared)
    if unknown := [name for name in given if name not in names]:
        raise InvalidArgument(f"the model has no parameter {listed(unknown)}: it takes {listed(names, 20) or 'none'}")


def ignored_note(declared: Iterable[str], offered: Iterable[str]) -> str:
    """The note for a caller who has offered parameters that the model does not declare, or ""."""
    names = list(declared)
    unknown = [name for name in offered if name not in (*names, CONTRIBUTIONS)]
    return f"ignored the parameter {listed(unknown)}: the model takes {listed(names, 20) or 'none'}" if unknown else ""


def shown_default(default: object) -> Any:
    """A default as a signature has it; None if it is too long, secret, or not a JSON value."""
    try:
        content = msgspec.json.encode(default)
    except (TypeError, ValueError, RecursionError):
        return None
    text = content.decode()
    return msgspec.json.decode(text) if len(content) <= DEFAULT_BYTES_MAX and masked(text) == text else None


def _value(parameter: Parameter, value: Any) -> Any:
    if parameter.nullable and (value is None or (value == "null" and parameter.type not in ("", "str"))):
        return None
    try:
        return _converted(parameter.type, value)
    except (ValueError, OverflowError, RecursionError):
        shown = msgspec.json.encode(value).decode()[:80]
        hint = f""": write "{shown}", in a shell '"{shown}"'""" if parameter.type == "str" else ""
        raise InvalidArgument(
            f"the parameter {parameter.name} must be of type {parameter.type}, not {shown}{hint}"
        ) from None


def _converted(type_: str, value: Any) -> Any:
    """Raises ValueError, OverflowError."""
    kind, _, item = type_.removesuffix("]").partition("[")
    if kind not in TYPES:
        return value
    if isinstance(value, str):
        value = _parsed(kind, value)
    if kind == "float" and type(value) is int:
        value = float(value)
    elif kind == "int" and type(value) is float and value.is_integer():
        value = int(value)
    if type(value) not in TYPES[kind]:
        raise ValueError(kind)
    return [_converted(item, one) for one in value] if item else value


def _parsed(kind: str, text: str) -> Any:
    if kind == "str":
        return text
    if kind == "bool":
        return _BOOLEANS.get(text.lower())
    if kind == "dict" or text.lstrip().startswith("["):
        return msgspec.json.decode(text)
    if kind == "list":  # as in ?stop=a&stop=b, with one item
        return [text]
    number = int(text) if text.strip().lstrip("+-").isdecimal() else float(text)
    return number if math.isfinite(number) else None

"""Gives code that is annotated with a pydantic class validated instances of it.

Rule 1: release 0.4.0 passed dicts, and `pd.DataFrame(batch)` silently misreads instances. So a
        function gets them only if it asks a row for one of their attributes.
Rule 2: the first load decides, and the signature keeps that. So stored versions still get dicts.
"""

from __future__ import annotations

import inspect
import re
import typing
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from types import SimpleNamespace
from typing import Any, Final

from idunno.base.text import some_of
from idunno.models.kinds.interface import Predictor, RowsRejected, Setup
from idunno.runner.adapters.built_in import BuiltInPredictor, public_fields
from idunno.runner.interface.model_code import signature_of, without_alias
from idunno.runtimes.common import openapi

TRIAL_CHUNKS: Final = 4
"""A stream may yield a preamble before it reads its row, and may never end."""


def with_row_classes(found: Predictor, setup: Setup, inputs: Mapping[str, tuple[Callable[..., Any], str]]) -> Predictor:
    """`inputs`: for "predict" and "stream", the user's function and its parameter for the input."""
    parts = public_fields(found)
    required = dict.fromkeys(one.name for one in found.parameters if one.required)
    validated, warnings = [], []
    for name, (function, parameter) in inputs.items():
        if found.form != "values" or (cls := _row_class(function, parameter, of_one=name == "stream")) is None:
            continue
        if setup.signature is not None:
            takes_instances = name in setup.signature.validated
        else:
            trial = partial(_try_stream if name == "stream" else _try_batch, partial(parts[name], **required))
            takes_instances = _asks_for_instances(cls, function, trial, setup)
        if not takes_instances:
            warnings.append(
                f"{name} does not seem to read an attribute of {cls.__name__}, so it gets dicts, which are not "
                "validated: use a row's fields as attributes, or annotate it as dict"
            )
            continue
        validated.append(name)
        parts[name] = partial(_stream if name == "stream" else _predict, cls, parts[name])
        try:
            document = cls.model_json_schema() if hasattr(cls, "model_json_schema") else cls.schema()
            fields = openapi.properties(document, document)
            parts |= {
                "schema": openapi.columns(fields),
                "unions": openapi.unions(fields),
                "samples": openapi.samples(fields),
            }
        except Exception as error:  # noqa: BLE001 - a field of an arbitrary type has no schema
            warnings.append(f"{cls.__name__} has no JSON schema ({type(error).__name__}), so column types are inferred")
    return BuiltInPredictor(**parts, validated=validated, warnings=warnings)


def _row_class(function: Callable[..., Any], parameter: str, *, of_one: bool) -> Any:
    """The pydantic class of a row, or None."""
    only = SimpleNamespace(__annotations__={"": signature_of(function).parameters[parameter].annotation})
    try:
        hint = typing.get_type_hints(only, vars(typing) | vars(inspect.getmodule(function) or typing))[""]
    except Exception:  # noqa: BLE001 - a module need not import what its annotations name
        return None
    hint = without_alias(hint)
    cls = hint if of_one else without_alias(next(iter(typing.get_args(hint)), None))
    return cls if isinstance(cls, type) and hasattr(cls, "parse_obj") else None


def _asks_for_instances(cls: Any, function: Callable[..., Any], trial: Callable[[Any], object], setup: Setup) -> bool:
    """Rule 1. Where no synthetic row may run, the function's source decides."""
    fields = cls.model_fields if hasattr(cls, "model_fields") else cls.__fields__
    attributes = {*fields, "__dict__", *(name for name in dir(cls) if name[0] != "_" and not hasattr(dict, name))}
    source, asked = "", set[str]()
    with suppress(OSError, TypeError):  # it has none
        source = inspect.getsource(function)
    if re.search(rf"isinstance\([^,]+, *{re.escape(cls.__name__)}\)", source):
        return True
    if setup.has_effects or not setup.prove:
        converts = re.search(rf"\b{re.escape(cls.__name__)}[(.]", source)
        return not converts and not attributes.isdisjoint(set(re.findall(r"\.(\w+)", source)) - set(dir(dict)))

    class Row(dict[str, Any]):
        def __getattribute__(self, name: str) -> Any:
            asked.add(name)
            value = super().__getattribute__(name)

            def method(*arguments: Any, **keywords: Any) -> Any:
                asked.discard(name)  # `row.values()` is a dict's, even if a field has that name
                return value(*arguments, **keywords)

            return method if name in fields else value

    with setup.watchdog(), suppress(Exception, SystemExit):  # an empty row is expected to fail
        trial(Row())
    return not attributes.isdisjoint(asked)


def _try_batch(call: Callable[..., Any], row: object) -> object:
    return list(call([row]))


def _try_stream(call: Callable[..., Iterator[Any]], row: object) -> object:
    return list(islice(call(row), TRIAL_CHUNKS))


def _predict(cls: Any, call: Callable[..., Any], batch: list[Any], /, **params: Any) -> Any:
    return call(_instances(cls, batch), **params)


def _stream(cls: Any, call: Callable[..., Any], row: Any, /, **params: Any) -> Any:
    try:
        (instance,) = _instances(cls, [row])
    except RowsRejected as error:  # its position in a batch is not known here
        raise ValueError(str(error)) from None
    return call(instance, **params)


def _instances(cls: Any, rows: list[Any]) -> list[Any]:
    """Raises RowsRejected."""
    validate = getattr(cls, "model_validate", cls.parse_obj)
    instances, reasons = [], {}
    for at, row in enumerate(rows):
        try:
            instances.append(validate(row))
        except ValueError as error:
            if not hasattr(error, "errors"):
                raise
            faults = [f"{'.'.join(map(str, one['loc'])) or 'the row'}: {one['msg']}" for one in error.errors()]
            reasons[at] = f"not a valid {cls.__name__}: {some_of(faults)}"
    if reasons:
        raise RowsRejected(reasons)
    return instances

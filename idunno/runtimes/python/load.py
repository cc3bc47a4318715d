# A module with `load(folder)` and `predict(batch)`.
#
# Rule 1: the annotation of `batch` selects the batch's form. It is read as a string, so a module
#         need not import what it names. An unknown annotation is refused.
from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import msgspec

from idunno.base.errors import ModelFailed
from idunno.models import model_toml
from idunno.models.kinds.interface import Form, Predictor, Setup
from idunno.models.signature import TensorSpec
from idunno.runner.adapters.built_in import extended
from idunno.runner.interface.model_code import imported, iterated, signature_of, waited
from idunno.runtimes.python.keywords import annotation_of, input_arguments, parameters_of
from idunno.runtimes.python.row_classes import with_row_classes

_ARRAY: Final = r"(?:ndarray|ndarray\[.*\]|array|arraylike)"
FORMS: Final[dict[str, Form]] = {
    rf"|{_ARRAY}|list\[{_ARRAY}\]|list\[list\[(float|int)\]\]": "array",
    rf"(dict|mapping)\[str,{_ARRAY}\]": "arrays",
    r"dataframe": "frame",
    r"list\[str\]": "texts",
    r"list\[image\]": "images",
    r"list\[bytes\]": "bytes",
    r"any|object|list|list\[.*\]": "values",
}
"""Patterns for an annotation in lower case and without module names. The first match wins."""
POSSIBLE: Final = "np.ndarray, dict[str, np.ndarray], pd.DataFrame, list[str], list[Image], list[bytes] or list[dict]"
_CONSTRUCTORS: Final = frozenset(("DataFrame", "LazyFrame", "from_dicts", "from_records", "json_normalize"))
"""Those of pandas and Polars."""
_NO_ATTRIBUTE: Final = re.compile(r"'numpy\.\w+' object has no attribute '(\w+)'")
_WANTS_STRING: Final = re.compile(r"\bstr(ing)?\b.*\b(numpy\.\w+|bytes-like)|ufunc .*(<U\d|StrDType)")
"""The TypeErrors of `re`, `str.join` and `+` for an array in place of a string."""


def load(setup: Setup) -> Predictor:
    return replace(_find_predictor(setup, model_toml.of_folder(setup.folder).parameters), try_empty=True)


def _find_predictor(setup: Setup, listed: Sequence[str]) -> Predictor:
    """`listed`: the parameters that model.toml names."""
    module = imported(setup.entry, setup.folder)
    loader = getattr(module, "load", None)
    model = None if loader is None else waited(loader)(*[setup.folder][: len(signature_of(loader).parameters)])
    stream = _stream_of(module, model, listed)
    if stream is None:
        predict = _predict_of(module, model, setup, listed)
        found = with_row_classes(predictor(*predict, listed), setup, {"predict": predict[1:]})
        return _with_frames(found, setup)
    call, function, parameter = stream
    is_function = callable(model) and len(input_arguments(function, listed)) == 1  # `load` returned `predict`
    if setup.api or hasattr(module, "predict") or hasattr(model, "predict") or is_function:
        predict = _predict_of(module, model, setup, listed)
        found = predictor(*predict, listed)
        names = [one.name for one in found.parameters]
        more = [one for one in parameters_of(function, listed) if one.name not in names]
        optional = [msgspec.structs.replace(one, required=False) for one in more]  # `predict` runs without them
        found = replace(found, stream=call, parameters=[*found.parameters, *optional])
        found = with_row_classes(found, setup, {"stream": stream[1:], "predict": predict[1:]})
        return _with_frames(found, setup)
    found = predictor(call, function, parameter, listed, of_one=True)
    found = replace(found, stream=call, stream_only=True, one_at_a_time="it has only a stream generator")
    return with_row_classes(found, setup, {"stream": stream[1:]})


def _with_frames(found: Predictor, setup: Setup) -> Predictor:
    """Marks code for tables of which a module names a DataFrame's constructor. Code for texts or
    files uses one only for its outputs."""
    if found.form not in ("array", "arrays", "values"):
        return found
    loaded = (vars(module).get("__file__") for module in list(sys.modules.values()) if type(module) is ModuleType)
    files = {setup.entry, *(Path(str(file)) for file in loaded if str(file).startswith(f"{setup.folder}/"))}
    nodes = (
        node
        for file in files
        if file.suffix == ".py" and file.is_file()
        for node in ast.walk(ast.parse(file.read_bytes()))
    )
    names = (getattr(node, "attr", None) or getattr(node, "name", None) for node in nodes)  # `pd.X`, or an import of X
    return replace(extended(found), builds_frame=not _CONSTRUCTORS.isdisjoint(names))


def _stream_of(
    module: ModuleType, model: Any, listed: Sequence[str]
) -> tuple[Callable[..., Iterator[Any]], Callable[..., Any], str] | None:
    """The call for one input, the user's generator, and its parameter for the input. None: there is
    no `stream` of the right shape. It may be a helper that happens to have this name."""
    function = getattr(module, "stream", None)
    if not (inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)):
        return None
    names = [one.name for one in input_arguments(function, listed)]
    if len(names) not in (1, 2):
        return None
    name = names[0] if names[-1] == "model" else names[-1]

    def call(item: Any, /, **params: Any) -> Iterator[Any]:
        chunks: Any = function(**(dict.fromkeys(names, model) | {name: item}), **params)
        return iterated(chunks) if isinstance(chunks, AsyncGenerator) else iter(chunks)

    return call, function, name


def _predict_of(
    module: ModuleType, model: Any, setup: Setup, listed: Sequence[str]
) -> tuple[Callable[..., Any], Callable[..., Any], str]:
    """The call for a batch, the user's function, and its parameter for the batch."""
    predict = getattr(module, setup.api or "predict", None)
    if predict is None:
        predict = getattr(model, setup.api or "predict", model)
    elif callable(predict) and len(input_arguments(predict, listed)) == 2:
        first, second = input_arguments(predict, listed)
        name = first.name if second.name == "model" else second.name
        others = {first.name: model, second.name: model}
        return (lambda batch, /, **params: predict(**others | {name: batch}, **params)), predict, name
    if not callable(predict) and hasattr(module, "stream"):
        raise ModelFailed(f"stream of {setup.entry.name} must take (query) or (model, query), and use `yield`")
    if not callable(predict):
        raise ModelFailed(
            f"{setup.entry.name} has no function predict(batch), and its load returns nothing that has one"
        )
    if len(input_arguments(predict, listed)) != 1:
        raise ModelFailed(
            f"predict of {setup.entry.name} must take (batch), or (model, batch); put `*` before any parameters"
        )
    return predict, predict, input_arguments(predict, listed)[0].name


def predictor(
    call: Callable[..., Any],
    function: Callable[..., Any],
    parameter: str,
    listed: Sequence[str] = (),
    *,
    of_one: bool = False,
) -> Predictor:
    """Pass `call` the form of batch that `function` annotates for `parameter`. Raises
    ModelFailed."""
    written = annotation_of(signature_of(function).parameters[parameter], function).replace("'", "")
    plain = re.sub(r"\w+\.(?=\w)|\s|\"", "", written).lower()
    plain = f"list[{plain}]" if of_one else plain  # the annotation is that of one item
    plain = re.sub(r"^(sequence|iterable)\b", "list", plain)
    form = next((form for pattern, form in FORMS.items() if re.fullmatch(pattern, plain)), None)
    if form is None or written.startswith(("pl.", "polars.")):
        raise ModelFailed(f"predict takes {parameter}: {written}, but a batch must be {POSSIBLE}")
    call, parameters = waited(call), parameters_of(function, listed)
    if not written:
        call = partial(_with_hint, call, parameter)
    if form != "array":
        return Predictor(call, form, parameters=parameters)
    dtype = re.search(r"u?int\d+|float\d+|bool|\[int\]", plain)
    type_ = "float64" if dtype is None else dtype[0].replace("[int]", "int64")
    if plain.startswith("list"):
        call = partial(_with_list, call, plain.startswith("list[list"))
    inputs = [TensorSpec("input", type_, (None, None), 0, loose=True)] if dtype else []
    return Predictor(call, form, inputs, parameters=parameters)


def _with_hint(call: Callable[..., Any], parameter: str, batch: Any, /, **params: Any) -> Any:
    """Suggest an annotation to code that treats the default array's rows as strings."""
    try:
        return call(batch, **params)
    except (AttributeError, TypeError) as error:
        missing = _NO_ATTRIBUTE.match(str(error))
        if hasattr(str, missing[1]) if missing else _WANTS_STRING.search(str(error)):
            error.add_note(
                f"without an annotation {parameter} is a numpy array; for strings write `{parameter}: list[str]`"
            )
        raise


def _with_list(call: Callable[..., Any], nested: bool, batch: Any, /, **params: Any) -> Any:
    return call(batch.tolist() if nested else list(batch), **params)

# The signature of a Predictor.
#
# Rule 1: inputs that the library declares are treated like those of an ONNX model. Otherwise
#         model.toml specifies types and shapes. If neither does, any rows are accepted.
# Rule 2: outputs that the Predictor does not declare are inferred from synthetic rows. Without them
#         there is one output of any value, unless model.toml names several.
from __future__ import annotations

import zoneinfo
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.models import model_toml
from idunno.models.batching import Mode, Reason
from idunno.models.columns import listed
from idunno.models.kinds.interface import Predictor
from idunno.models.parameters import CONTRIBUTION_KINDS, shown_default
from idunno.models.parts import Parts, TensorSpecParts
from idunno.models.results import are_few
from idunno.models.signature import (
    BYTES,
    DATETIME,
    DEFAULT,
    IMAGE,
    JSON,
    TEXT,
    Column,
    Signature,
    TensorSpec,
    takes_frame,
    takes_raw,
)
from idunno.runner.adapters.built_in import BuiltInPredictor, extended
from idunno.runner.interface.axes import Length
from idunno.runner.interface.signature import MODEL, TYPES, metadata_files, signature_of

ANY_OUTPUT: Final = TensorSpec("output", JSON, (None,), 0)
DEFAULT_INPUTS: Final = {
    "array": TensorSpec("input", "float64", (None, None), 0, loose=True),
    "frame": TensorSpec("table", JSON, (None,), 0, "columns"),
    "texts": TensorSpec("text", TEXT, (None,), 0, "text"),
    "images": TensorSpec(IMAGE, BYTES, (None,), 0, IMAGE),
    "bytes": TensorSpec("file", BYTES, (None,), 0, "file"),
    "values": TensorSpec("value", JSON, (None,), 0, "values"),
}
"""The input for each form of batch, if nothing else is known."""
_AS_IN_ONNX: Final = {ours: theirs for theirs, ours in TYPES.items()}


@dataclass(frozen=True, slots=True)
class _Argument:
    name: str
    type: str
    shape: Sequence[Length]


def declared_signature(predictor: Predictor, folder: Path) -> Signature:
    """What the predictor and the files in its folder declare, before any rows are run."""
    return signature_for("", extended(predictor), metadata_files(folder))


def signature_for(kind: str, predictor: BuiltInPredictor, files: Mapping[str, bytes]) -> Signature:
    """The signature before the batch-invariance check. `files`: the model's metadata files. Raises
    InvalidArgument for an error in model.toml."""
    settings = model_toml.read(files[model_toml.NAME]) if model_toml.NAME in files else Parts()
    specs = _inputs(predictor, settings)
    whole = specs[0].type in (JSON, BYTES)
    if whole and settings.image:
        raise InvalidArgument(f"{model_toml.NAME}: [image] prepares arrays, and this model takes {predictor.form}")
    parts = _parts(specs, settings) if not whole else ()
    labels = settings.labels or (() if settings.labels_file else tuple(predictor.labels))
    merged = replace(settings, inputs=parts, outputs=(), labels=labels)
    merged = replace(merged, missing_number=None) if predictor.applies_missing else merged
    merged = replace(merged, offset="") if predictor.applies_offset else merged
    made, _ = signature_of(list(map(_argument, specs)), [_argument(ANY_OUTPUT)], files, kind=kind, settings=merged)
    inputs = [_merge_specs(spec, settled) for spec, settled in zip(specs, made.inputs, strict=True)]
    is_single = all(spec.batch_axis is None for spec in inputs)
    if any(part.batch_axis or (part.batch_axis is False and not is_single) for part in settings.outputs):
        raise InvalidArgument(
            f"{model_toml.NAME}: an output's batch axis is the first, or false if no input has one: omit batch_axis"
        )
    sources = made.sources | {"inputs": model_toml.NAME if settings.inputs else MODEL if predictor.inputs else DEFAULT}
    if labels and not settings.labels:
        sources["labels"] = MODEL
    sources |= {key: model_toml.NAME for key in ("parameters", "dates", "integers") if getattr(settings, key)}
    if whole:
        sources[IMAGE] = "the model gets them whole, upright and in RGB"
    outputs = tuple(replace(ANY_OUTPUT, name=part.name) for part in settings.outputs)
    outputs = tuple(predictor.outputs) or outputs or (ANY_OUTPUT,)
    made = replace(made, inputs=tuple(specs if whole else inputs), outputs=outputs, sources=sources)
    made = replace(made, execution=predictor.execution, samples=dict(predictor.samples))
    made = replace(made, schema=_schema(predictor, made, settings), unions=tuple(predictor.unions))
    if unknown := [name for name in settings.parameters if all(one.name != name for one in predictor.parameters)]:
        raise InvalidArgument(f"{model_toml.NAME}: parameters names {listed(unknown)}, which the model does not take")
    if settings.categories and predictor.restore is None:
        raise InvalidArgument(f"{model_toml.NAME}: categories is only for a LightGBM model")
    missing = "" if settings.missing_number is None else str(settings.missing_number).removesuffix(".0")
    made = replace(made, categories=settings.categories, missing_number=missing, offset=settings.offset)
    made = replace(made, warnings=tuple(predictor.warnings))
    made = with_declared(made, predictor)
    if predictor.one_at_a_time:
        made = made.with_batching(made.batching.decide(Mode.ALONE, Reason.OTHER, predictor.one_at_a_time))
    return _with_merging(made, predictor)


def _with_merging(signature: Signature, predictor: BuiltInPredictor) -> Signature:
    policy = signature.batching
    if not policy.is_decided and predictor.independent:
        policy = policy.decide(Mode.TOGETHER, Reason.OTHER, predictor.independent)
    if policy.mode is Mode.ALONE:
        return signature.with_batching(replace(policy, merged=False))
    merged = bool(predictor.independent) or predictor.is_graph or policy.is_specified
    return _with_one_call(signature.with_batching(replace(policy, merged=merged)), predictor)


def _with_one_call(signature: Signature, predictor: BuiltInPredictor) -> Signature:
    """No sample proves that an owner's DataFrame code works row by row."""
    takes_table = all(len(spec.row_shape) < 2 and spec.meaning != IMAGE for spec in signature.inputs)
    policy, uses_frame = signature.batching, predictor.form == "frame" or (predictor.builds_frame and takes_table)
    if policy.mode is Mode.ALONE or policy.merged or predictor.is_library or not uses_frame:
        return signature
    return signature.with_batching(policy.decide(Mode.ALONE, Reason.UNDECLARED).in_one_call())


def with_declared(signature: Signature, predictor: BuiltInPredictor) -> Signature:
    """With the predictor's parameters, and what the input readers must preserve for it. None of
    that is part of `inputs`, so versions that an earlier release stored get it too, and its nodes
    still share their jobs."""
    if signature.batching.merged is None:
        signature = _with_merging(signature, predictor)
    signature = _with_one_call(signature, predictor)
    training = predictor.restore.training if predictor.restore is not None else None
    if training is not None and takes_raw(signature) and not (signature.schema or predictor.mlflow_version):
        signature = replace(signature, schema=tuple(predictor.schema))
    if signature.kind in CONTRIBUTION_KINDS:
        why_not = predictor.explainer.why_not
        signature = replace(signature, contributions=not why_not, why_no_contributions=why_not)
    return replace(
        signature,
        nulls=predictor.form == "frame",
        training=training,
        classes=tuple(predictor.classes) if are_few(predictor.classes) else (),
        stated_version=predictor.stated_version,
        mlflow_version=predictor.mlflow_version,
        parameters=tuple(replace(one, default=shown_default(one.default)) for one in predictor.parameters),
        has_all_parameters=True,
    )


def _schema(predictor: Predictor, signature: Signature, settings: Parts) -> tuple[Column, ...]:
    """The library's columns, with the dates of model.toml. Raises InvalidArgument."""
    if (settings.dates or settings.zones) and not takes_frame(signature):
        raise InvalidArgument(f"{model_toml.NAME}: dates are for a model that takes a DataFrame with untyped columns")
    columns, names = {one.name: one for one in predictor.schema}, signature.inputs[0].columns
    if unknown := [name for name in settings.integers if name not in columns or columns[name].type != "int64"]:
        raise InvalidArgument(
            f"{model_toml.NAME}: integers names {listed(unknown)}: name only numeric inputs of a Spark ML pipeline"
        )
    for name, format_ in settings.dates.items():
        if names and name not in names:
            raise InvalidArgument(
                f"{model_toml.NAME}: dates names {name}, but the model's columns are {listed(names, 9)}"
            )
        columns[name] = replace(columns.get(name, Column(name, DATETIME)), type=DATETIME, format=format_)
    for name, zone in settings.zones.items():
        if name not in columns or columns[name].type != DATETIME:
            raise InvalidArgument(f"{model_toml.NAME}: zones names {name}, which is no date column: add it to dates")
        if zone not in zoneinfo.available_timezones() | {"UTC"}:
            raise InvalidArgument(f"{model_toml.NAME}: {zone!r} is no time zone: give one such as Europe/Berlin")
        columns[name] = replace(columns[name], zone=zone, naive=False)
    return tuple(columns.values())


def _inputs(predictor: Predictor, settings: Parts) -> list[TensorSpec]:
    """Raises InvalidArgument."""
    form, known = predictor.form, list(predictor.inputs)
    if not known and form in DEFAULT_INPUTS:
        known = [DEFAULT_INPUTS[form]]
    if form in ("images", "bytes", "values") or (known and known[0].type == JSON):
        if form == "frame" and any(part.type or (part.name and len(settings.inputs) > 1) for part in settings.inputs):
            return _columns(known[0], settings)
        if len(settings.inputs) > 1 or any(part.type or part.shape is not None for part in settings.inputs):
            raise InvalidArgument(f"{model_toml.NAME}: a model that takes {form} has one input, without type and shape")
        part = settings.inputs[0] if settings.inputs else TensorSpecParts()
        if part.columns and form != "frame":
            raise InvalidArgument(f"{model_toml.NAME}: columns are for arrays and DataFrames, the model takes {form}")
        return [replace(known[0], name=part.name or known[0].name, columns=part.columns or known[0].columns)]
    if not known:
        if not settings.inputs:
            raise InvalidArgument(
                f"the model takes arrays by name: specify each below a line [[inputs]] in {model_toml.NAME}, with name, type "
                "and shape"
            )
        return [_with_settings(DEFAULT_INPUTS["array"], part) for part in settings.inputs]
    if len(known) == len(settings.inputs) == 1:
        return [_with_settings(known[0], settings.inputs[0])]
    by_name = {part.name: part for part in settings.inputs}
    return [_with_settings(spec, by_name[spec.name]) if spec.name in by_name else spec for spec in known]


def _columns(table: TensorSpec, settings: Parts) -> list[TensorSpec]:
    """The inputs of a frame whose columns have their types in model.toml."""
    if table.columns and set(table.columns) != {
        name for part in settings.inputs for name in part.columns or [part.name]
    }:
        raise InvalidArgument(f"{model_toml.NAME}: specify the type of each column: {', '.join(table.columns)}")
    return [_with_settings(TensorSpec("table", "float64", (None,), 0), part) for part in settings.inputs]


def _with_settings(spec: TensorSpec, part: TensorSpecParts) -> TensorSpec:
    """The spec with the name, type and shape from model.toml."""
    shape = part.shape
    if shape is None and part.columns and spec.row_shape in ((), (None,)):
        shape = (len(part.columns),)
    type_ = part.type or (TEXT if part.meaning == "text" else spec.type)
    if shape is None and type_ == TEXT and spec.loose:
        shape = ()
    spec = replace(spec, name=part.name or spec.name, type=type_)
    if shape is None or shape == spec.row_shape:
        return replace(spec, loose=spec.loose and shape is None)
    axis = part.batch_axis if type(part.batch_axis) is int else spec.batch_axis or 0
    if part.batch_axis is False:
        return replace(spec, shape=shape, batch_axis=None, loose=False)
    return replace(spec, shape=(*shape[:axis], None, *shape[axis:]), batch_axis=axis, loose=False)


def _parts(specs: Sequence[TensorSpec], settings: Parts) -> tuple[TensorSpecParts, ...]:
    """The input settings of model.toml, completed by the library's."""
    parts = {part.name or (specs[0].name if len(specs) == 1 else ""): part for part in settings.inputs}
    for spec in specs:
        part = parts.get(spec.name, TensorSpecParts())
        known = False if spec.batch_axis is None else spec.batch_axis
        axis = known if part.batch_axis is None else part.batch_axis
        columns = part.columns or spec.columns
        parts[spec.name] = replace(part, name=spec.name, batch_axis=axis, columns=columns, type="", shape=None)
    return tuple(parts.values())


def _merge_specs(known: TensorSpec, settled: TensorSpec) -> TensorSpec:
    missing = known.missing if settled.missing is None else settled.missing
    return replace(
        known, batch_axis=settled.batch_axis, meaning=settled.meaning, columns=settled.columns, missing=missing
    )


def _argument(spec: TensorSpec) -> _Argument:
    return _Argument(spec.name, _AS_IN_ONNX.get(spec.type, spec.type), spec.shape)

# All models, applications and streams as one TOML file
# (docs/guides/pipelines.md).
#
# Rule 1: an unknown key is refused, because a misspelt one would silently do nothing.
# Rule 2: what `write` writes, `read` reads back to the same.
from __future__ import annotations

import difflib
import json
import tomllib
from collections.abc import Collection
from contextlib import suppress
from typing import Annotated, Any, Literal, TypeVar

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_label
from idunno.base.toml_writer import toml_key, toml_value
from idunno.client.serving.stage_notation import read_stage, stage_text
from idunno.features.accuracy.api import Tracking
from idunno.features.accuracy.core import sheets
from idunno.features.streams.api import MAX_FAILURES, StreamSpec
from idunno.features.streams.core.addresses import dead_letters_of
from idunno.features.streams.core.specs import default_group, spec_of
from idunno.scheduler.api.applications import Application, Stage, Variant
from idunno.scheduler.core.common.application_records import record_of

T = TypeVar("T", bound=msgspec.Struct)
_Count = Annotated[int, msgspec.Meta(ge=0)]
_OF_THE_CLUSTER = ("name", "owner", "trial", "reason", "awaited")
"""Fields of an application that are not keys of the file."""


class ModelEntry(msgspec.Struct, frozen=True):
    """The keys are the options of `idunno deploy`."""

    path: str = ""
    """Relative to the file, "hf:ORG/NAME" or an S3 URL. "": it is deployed, and keeps its files."""
    api: str = ""
    workers: _Count = 0
    batch_size: _Count = 0
    weight: Annotated[float, msgspec.Meta(gt=0)] = 1.0
    min_workers: _Count = 0
    max_workers: _Count = 0
    task: str = ""
    quantize: str = ""
    options: dict[str, str | int | float | bool] = {}
    track: Tracking | None = None
    """The options of `idunno track`. None changes nothing, since `off` deletes the labels."""


class _StreamEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """The keys are the options of `idunno stream add`."""

    model: str
    source: str = msgspec.field(name="from")
    target: str = msgspec.field(name="to")
    dead_letters: str = ""
    group: str = ""
    start: Literal["earliest", "latest"] = "earliest"
    max_failures: _Count = MAX_FAILURES


class ClusterFile(msgspec.Struct, frozen=True):
    models: dict[str, ModelEntry] = {}
    applications: dict[str, Application] = {}
    streams: dict[str, StreamSpec] = {}


def read(content: bytes) -> ClusterFile:
    """Raises InvalidArgument."""
    try:
        text = content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
        given = tomllib.loads(text)
    except UnicodeDecodeError as error:
        line = content[: error.start].count(b"\n") + 1
        raise InvalidArgument(f"line {line} is not UTF-8: save the file as UTF-8") from None
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise InvalidArgument(f"it is not valid TOML: {error}") from None
    _check_keys(given, ClusterFile.__struct_fields__, "the file")
    models = {
        check_label("model", name): _model(name, table)
        for name, table in _table(given.get("models", {}), "models").items()
    }
    applications = {
        check_label("application", name): _application(name, table)
        for name, table in _table(given.get("applications", {}), "applications").items()
    }
    streams = {name: _stream(name, table) for name, table in _table(given.get("streams", {}), "streams").items()}
    return ClusterFile(models, applications, streams)


def write(file: ClusterFile) -> str:
    tables = [(f"models.{toml_key(name)}", model_fields(model)) for name, model in file.models.items()]
    for name, application in file.applications.items():
        tables.append((f"applications.{toml_key(name)}", application_fields(application)))
    tables += [(f"streams.{toml_key(name)}", stream_fields(spec)) for name, spec in file.streams.items()]
    return "\n".join(
        f"[{title}]\n" + "".join(f"{key} = {toml_value(value)}\n" for key, value in fields.items())
        for title, fields in tables
    )


def model_fields(model: ModelEntry) -> dict[str, Any]:
    """Its keys in the file."""
    fields = given_fields(model)
    if model.track is not None:
        settings = given_fields(model.track)
        fields["track"] = settings if len(settings) > 1 else model.track.task
    return fields


def application_fields(application: Application) -> dict[str, Any]:
    """Its keys in the file."""
    fields = {key: value for key, value in given_fields(application).items() if key not in _OF_THE_CLUSTER}
    if application.stages:
        fields["stages"] = list(map(_stage_value, application.stages))
    if _has_null(application.default) and application.default is not None:
        fields["default_json"] = json.dumps(fields.pop("default"))  # TOML has no null
    return fields


def stream_fields(spec: StreamSpec) -> dict[str, Any]:
    """Its keys in the file."""
    fields: dict[str, Any] = msgspec.to_builtins(msgspec.convert(spec, _StreamEntry, from_attributes=True))
    if spec.group == default_group(spec.name):
        del fields["group"]
    with suppress(InvalidArgument):  # the target's name is too long to have a default
        if spec.dead_letters == dead_letters_of(spec.target):
            del fields["dead_letters"]
    return fields


def given_fields(value: msgspec.Struct) -> dict[str, Any]:
    """The fields that differ from their defaults."""
    found = {}
    for field in msgspec.structs.fields(value):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        if getattr(value, field.name) != default:
            found[field.name] = getattr(value, field.name)
    return found


def _has_null(value: Any) -> bool:
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return value is None or any(map(_has_null, items))


def _stage_value(stage: Stage) -> Any:
    with suppress(InvalidArgument):  # then only a table can express it
        if read_stage(stage_text(stage)) == stage:
            return stage_text(stage)
    return given_fields(stage) | {"variants": list(map(given_fields, stage.variants))}


def _model(name: str, given: Any) -> ModelEntry:
    where = f"models.{name}"
    table = dict(_table(given, where))
    track = table.pop("track", None)
    entry = _struct(table, ModelEntry, where)
    if track is None:
        return entry
    if track == "off" or not isinstance(track, str | dict):
        raise InvalidArgument(
            f'{where}: write track = "classification" or "regression"; only `idunno track {name} off` ends tracking'
        )
    tracking = _struct({"task": track} if isinstance(track, str) else track, Tracking, f"{where}.track")
    try:
        sheets.check(tracking)
    except InvalidArgument as error:
        raise InvalidArgument(f"{where}.track: {error}") from None
    return msgspec.structs.replace(entry, track=tracking)


def _application(name: str, given: Any) -> Application:
    where = f"applications.{name}"
    table = dict(_table(given, where))
    keys = [key for key in Application.__struct_fields__ if key not in _OF_THE_CLUSTER]
    _check_keys(table, [*keys, "default_json"], where)
    stages = table.pop("stages", [])
    if not isinstance(stages, list):
        raise InvalidArgument(f'{where}: stages must be a list, as in stages = ["scale", "digits"]')
    try:
        if "default_json" in table:
            table["default"] = json.loads(table.pop("default_json"))
        json.dumps(table.get("default"), allow_nan=False)
    except (TypeError, ValueError) as error:
        raise InvalidArgument(f"{where}: the default is not a JSON value: {error}") from None
    found = [_stage(stage, f"stage {number} of {where}") for number, stage in enumerate(stages, 1)]
    application = msgspec.structs.replace(_struct(table | {"name": name}, Application, where), stages=found)
    record_of(application)  # report what the cluster would reject before anything changes
    return application


def _stream(name: str, given: Any) -> StreamSpec:
    where = f"streams.{check_label('stream', name)}"
    entry = _struct(given, _StreamEntry, where)
    try:
        return spec_of(name, **msgspec.structs.asdict(entry))
    except InvalidArgument as error:
        raise InvalidArgument(f"{where}: {error}") from None


def _stage(given: Any, where: str) -> Stage:
    if isinstance(given, str):
        return read_stage(given)
    stage = _struct(given, Stage, where)
    for variant in given["variants"]:
        _check_keys(variant, Variant.__struct_fields__, f"a variant in {where}")
    return stage


def _struct(given: Any, kind: type[T], where: str) -> T:
    _check_keys(_table(given, where), kind.__struct_encode_fields__, where)
    try:
        return msgspec.convert(given, kind)
    except msgspec.ValidationError as error:
        raise InvalidArgument(f"{where}: {str(error).replace('$.', '')}") from None


def _table(given: Any, where: str) -> dict[str, Any]:
    if not isinstance(given, dict):
        raise InvalidArgument(f"{where} must be a table, such as [models.NAME] or [applications.NAME]")
    return given


def _check_keys(given: dict[str, Any], known: Collection[str], where: str) -> None:
    for key, value in given.items():
        if key not in known:
            near = difflib.get_close_matches(key.lower(), known, 1, 0.5)
            hint = f"do you mean {near[0]}? " if near else ""
            if isinstance(value, dict) and not near:
                hint = "put a name with a dot in quotes. "
            raise InvalidArgument(f"{where} has no key {key[:80]!r}: {hint}Known are {', '.join(known)}")

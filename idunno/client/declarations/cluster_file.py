# All models, applications, streams, locations and schedules as one TOML file
# (docs/reference/cluster-file.md).
#
# Rule 1: an unknown key is refused, because a misspelt one would silently do nothing.
# Rule 2: what `write` writes, `read` reads back to the same.
from __future__ import annotations

import difflib
import json
import tomllib
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.ids import APPLICATION_PREFIX, check_label
from idunno.base.text import document_text
from idunno.base.toml_writer import toml_key, toml_value
from idunno.client.serving.stage_notation import read_stage, stage_text
from idunno.features.accuracy.api import Tracking
from idunno.features.accuracy.core import sheets
from idunno.features.canary.core import rules
from idunno.features.datasets import client as datasets
from idunno.features.locations.api import Location
from idunno.features.locations.client import location_of
from idunno.features.schedules.api import ScheduleSpec
from idunno.features.schedules.core.cron import next_due_ms
from idunno.features.streams.api import MAX_FAILURES, StreamSpec
from idunno.features.streams.core.addresses import dead_letters_of
from idunno.features.streams.core.specs import default_group, spec_of
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import (
    NO_CONFIG,
    SIZES,
    TIMEOUTS_MAX_S,
    ModelConfig,
    changed,
    normal_host,
    size_bytes,
    timeout_seconds,
)
from idunno.models.hosted.links import links_in, links_setting
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.sizes import exact_size
from idunno.models.hosted.volumes import normal_folder, normal_path
from idunno.planner.runs.options import ProjectOptions, as_build_args
from idunno.scheduler.api.applications import Application, Stage, Variant
from idunno.scheduler.core.common.application_records import record_of

_Count = Annotated[int, msgspec.Meta(ge=0)]
_OF_THE_CLUSTER = ("name", "owner", "trial", "reason", "awaited", "tracked")
"""Fields of an application that are not keys of the file."""


class ModelEntry(msgspec.Struct, frozen=True):
    """The keys are the options of `idunno deploy`."""

    path: str = ""
    """As for `deploy`, but relative to the file. "": it is deployed, and keeps its files."""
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
    canary: Annotated[int, msgspec.Meta(ge=0, le=99)] = 0
    rule: str = ""
    strict: bool = False
    require: list[str] | None = None
    device: str = ""
    """These two default to the model.toml. Without a path, they default to what is deployed."""
    gpus: _Count = 0
    gpu_memory: str | int = ""
    web: str = ""
    route: str = ""
    requirements: str = ""
    groups: list[str] = []
    extras: list[str] = []
    relax: bool = False
    expect: str = ""
    """A table that each new version must reproduce, relative to the file."""
    env: dict[str, str] = {}
    env_file: str = ""
    secrets: list[str] = []
    network: list[Annotated[int, msgspec.Meta(ge=1, le=65535)]] = []
    container: bool | None = None
    """None: as the last version."""
    command: str = ""
    release: bool | None = None
    """False also ends the warning that the serving version has it."""
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    python: str = ""
    apt: list[str] = []
    target: str = ""
    build_args: dict[str, str] | list[str] = {}
    """A table, or words as for `--build-arg`."""
    arguments: list[str] = []
    fetch: bool | None = None
    """True fetches only if the serving version has no fetched files that fit."""
    warm: list[str] = []
    fetch_only: list[str] = []
    stopped: bool | None = None
    """As `idunno stop` and `start`. None leaves it as it is."""
    config: ModelConfig | None = None
    """All settings of the name. None leaves them as they are."""

    def project(self, folder: Path) -> ProjectOptions:
        """`folder`: that of the cluster file."""
        requirements, env_file = (
            folder / Path(name).expanduser() if name else None for name in (self.requirements, self.env_file)
        )
        return ProjectOptions(
            web=self.web,
            route=self.route,
            requirements=requirements,
            relax=self.relax,
            env=self.env,
            env_file=env_file,
            groups=tuple(self.groups),
            extras=tuple(self.extras),
            container=self.container,
            command=self.command,
            release=self.release,
            port=self.port,
            python=self.python,
            apt=tuple(self.apt),
            target=self.target,
            build_args=as_build_args(self.build_args),
            arguments=tuple(self.arguments),
            fetch=self.fetch,
            warm=tuple(self.warm),
            fetch_only=tuple(self.fetch_only),
            warm_folder=folder,
        )

    @property
    def access(self) -> Access:
        return Access(tuple(sorted(set(self.secrets))), tuple(sorted(set(self.network))))

    @property
    def needs(self) -> StatedNeeds:
        return StatedNeeds.of(self.require, self.device, gpus=self.gpus, gpu_memory=self.gpu_memory)

    def __post_init__(self) -> None:
        """msgspec reports a ValueError as it does a wrong type."""
        if not self.path and (self.task or self.quantize or self.options or self.canary or self.strict or self.expect):
            raise ValueError("with a task, quantize, options, canary, strict or expect, it also needs its path")
        if not self.path and (self.access or self.project(Path()) != ProjectOptions()):
            raise ValueError("its app, packages, variables, secrets and network belong to a version: give its path too")
        self.needs.checked()
        if self.config and self.config.sleep_after and (self.min_workers or self.gpus or self.gpu_memory):
            raise ValueError("min_workers and reserved GPUs keep it loaded: remove them, or sleep_after")
        if self.rule:
            rules.parse(self.rule)
            if not self.canary:
                raise ValueError("a rule judges a canary: add canary = 10")


class _StreamEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """The keys are the options of `idunno stream add`."""

    model: str
    source: str = msgspec.field(name="from")
    target: str = msgspec.field(name="to")
    dead_letters: str = ""
    group: str = ""
    start: Literal["earliest", "latest"] = "earliest"
    max_failures: _Count = MAX_FAILURES


class _LocationEntry(msgspec.Struct, frozen=True):
    write: str | list[str] = []
    users: str | list[str] = []


class _ScheduleEntry(DatasetSpec, frozen=True, kw_only=True):
    """The keys are the options of `idunno schedule add`."""

    drop: tuple[str, ...] = ()
    delete: bool | None = None  # type: ignore[assignment]
    cron: str
    timezone: str = "UTC"
    params_json: str = ""  # in place of `params`, since TOML has no null


class ClusterFile(msgspec.Struct, frozen=True):
    models: dict[str, ModelEntry] = {}
    applications: dict[str, Application] = {}
    streams: dict[str, StreamSpec] = {}
    locations: dict[str, Location] = {}
    schedules: dict[str, ScheduleSpec] = {}
    tracking: dict[str, Tracking | None] = {}
    """Not a table of the file: the key `track` of each application."""


def read(content: bytes) -> ClusterFile:
    """Raises InvalidArgument."""
    try:
        given = tomllib.loads(document_text(content))
    except UnicodeDecodeError as error:
        line = content[: error.start].count(b"\n") + 1
        raise InvalidArgument(f"line {line} is not UTF-8: save the file as UTF-8") from None
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise InvalidArgument(f"it is not valid TOML: {error}") from None
    _check_keys(given, [key for key in ClusterFile.__struct_fields__ if key != "tracking"], "the file")
    models = {
        check_label("model", name): _model(name, table)
        for name, table in _table(given.get("models", {}), "models").items()
    }
    applications = {
        check_label("application", name): _application(name, table)
        for name, table in _table(given.get("applications", {}), "applications").items()
    }
    streams = {name: _stream(name, table) for name, table in _table(given.get("streams", {}), "streams").items()}
    schedules = {
        name: _schedule(name, table) for name, table in _table(given.get("schedules", {}), "schedules").items()
    }
    tracking: dict[str, Tracking | None] = {
        name: _tracking(APPLICATION_PREFIX + name, table["track"], f"applications.{name}")
        for name, table in given.get("applications", {}).items()
        if "track" in table
    }
    return ClusterFile(models, applications, streams, _locations(given.get("locations", {})), schedules, tracking)


def write(file: ClusterFile) -> str:
    tables = []
    for name, model in file.models.items():
        tables.append((f"models.{toml_key(name)}", model_fields(model)))
        if model.config is not None:
            tables.append((f"models.{toml_key(name)}.config", config_fields(model.config)))
    for name, application in file.applications.items():
        fields = application_fields(application) | _track_field(file.tracking.get(name))
        tables.append((f"applications.{toml_key(name)}", fields))
    tables += [(f"streams.{toml_key(name)}", stream_fields(spec)) for name, spec in file.streams.items()]
    tables += [(f"locations.{toml_key(url)}", location_fields(location)) for url, location in file.locations.items()]
    tables += [(f"schedules.{toml_key(name)}", schedule_fields(spec)) for name, spec in file.schedules.items()]
    return "\n".join(
        f"[{title}]\n" + "".join(f"{key} = {toml_value(value)}\n" for key, value in fields.items())
        for title, fields in tables
    )


def model_fields(model: ModelEntry) -> dict[str, Any]:
    """Its keys in the file. Its settings have a table of their own."""
    return given_fields(msgspec.structs.replace(model, config=None)) | _track_field(model.track)


def config_fields(config: ModelConfig) -> dict[str, Any]:
    """Its keys in the file."""
    fields = given_fields(config)
    if config.links:
        fields["links"] = list(map(str, links_in(config.links)))
    return fields | {field: exact_size(fields[field]) for field in SIZES if field in fields}


def _track_field(tracking: Tracking | None) -> dict[str, Any]:
    if tracking is None:
        return {}
    settings = given_fields(tracking)
    return {"track": settings if len(settings) > 1 else tracking.task}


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


def location_fields(location: Location) -> dict[str, Any]:
    """Its keys in the file."""
    return {key: value for key, value in given_fields(location).items() if key != "url"}


def schedule_fields(spec: ScheduleSpec) -> dict[str, Any]:
    """Its keys in the file."""
    run = spec.dataset
    fields = given_fields(run) | {"drop": run.dropped, "delete": run.delete, "cron": spec.cron}
    if not run.dropped:
        del fields["drop"]
    if fields.pop("refuses_deletion", False):
        del fields["delete"]
    if spec.time_zone != "UTC":
        fields["timezone"] = spec.time_zone
    if _has_null(spec.dataset.params):
        fields["params_json"] = json.dumps(fields.pop("params"))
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
    config = _config(table.pop("config"), f"{where}.config") if "config" in table else None
    entry = msgspec.structs.replace(_struct(table, ModelEntry, where), config=config)
    return entry if track is None else msgspec.structs.replace(entry, track=_tracking(name, track, where))


def _config(given: Any, where: str) -> ModelConfig:
    """The settings in the form in which the cluster stores them, so that they can be compared."""
    table = dict(_table(given, where))
    texts = {field: table.pop(field) for field in SIZES if isinstance(table.get(field), str)}
    durations = {field: table.pop(field) for field in TIMEOUTS_MAX_S if isinstance(table.get(field), str)}
    links = table.pop("links", [])
    if not isinstance(links, list):
        raise InvalidArgument(f'{where}.links must be a list: write one such as ["api:8000"]')
    config = _struct(table, ModelConfig, where)
    try:
        numbers = {field: size_bytes(field, text) for field, text in texts.items()}
        numbers |= {field: timeout_seconds(field, text) for field, text in durations.items()}
        volumes = tuple(map(normal_path, config.volumes))
        hosts = tuple(map(normal_host, config.hosts))
        paths = {"volumes": volumes, "cache_dirs": tuple(map(normal_folder, config.cache_dirs))}
        normal = msgspec.structs.replace(config, hosts=hosts, links=links_setting(links), **paths, **numbers)
        return changed(NO_CONFIG, normal, has_domain=True)  # only the cluster knows
    except InvalidArgument as error:
        raise InvalidArgument(f"{where}: {error}") from None


def _tracking(name: str, track: Any, where: str) -> Tracking:
    if track == "off" or not isinstance(track, str | dict):
        raise InvalidArgument(
            f'{where}: write track = "classification" or "regression"; only `idunno track {name} off` ends tracking'
        )
    tracking = _struct({"task": track} if isinstance(track, str) else track, Tracking, f"{where}.track")
    try:
        sheets.check(tracking)
    except InvalidArgument as error:
        raise InvalidArgument(f"{where}.track: {error}") from None
    return tracking


def _application(name: str, given: Any) -> Application:
    where = f"applications.{name}"
    table = dict(_table(given, where))
    keys = [key for key in Application.__struct_fields__ if key not in _OF_THE_CLUSTER]
    _check_keys(table, [*keys, "default_json", "track"], where)
    table.pop("track", None)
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


def _locations(given: Any) -> dict[str, Location]:
    locations: dict[str, Location] = {}
    for number, (url, table) in enumerate(_table(given, "locations").items(), 1):
        where = f"location {number}"  # a wrong URL may hold a secret
        entry = _struct(table, _LocationEntry, where)
        try:
            location = location_of(url, entry.write, entry.users)
        except InvalidArgument as error:
            raise InvalidArgument(f"{where}: {error}") from None
        if location.url in locations:
            raise InvalidArgument(f"location {location.url} is declared twice: join the two tables")
        locations[location.url] = location
    return locations


def _schedule(name: str, given: Any) -> ScheduleSpec:
    where = f"schedules.{check_label('schedule', name)}"
    entry = _struct(given, _ScheduleEntry, where)
    fields = {key: getattr(entry, key) for key in DatasetSpec.__struct_fields__ if key in given}
    try:
        next_due_ms(entry.cron, entry.timezone, 0)  # report what the cluster would reject before anything changes
        if entry.dry_run:
            raise InvalidArgument("a schedule cannot be a dry run: try its options with `idunno infer --dry-run`")
        if entry.params_json:
            fields["params"] = entry.params | msgspec.json.decode(entry.params_json, type=dict)
        dataset = datasets.spec_of(data=fields.pop("input"), **fields)
        return ScheduleSpec(name=name, dataset=dataset, cron=entry.cron, time_zone=entry.timezone)
    except InvalidArgument as error:
        raise InvalidArgument(f"{where}: {error}") from None
    except msgspec.DecodeError as error:
        raise InvalidArgument(f"{where}: params_json is not a JSON object: {error}") from None


def _stage(given: Any, where: str) -> Stage:
    if isinstance(given, str):
        return read_stage(given)
    stage = _struct(given, Stage, where)
    for variant in given["variants"]:
        _check_keys(variant, Variant.__struct_fields__, f"a variant in {where}")
    return stage


def _struct[T: msgspec.Struct](given: Any, kind: type[T], where: str) -> T:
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

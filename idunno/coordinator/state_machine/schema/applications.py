# Applications: named compositions of models, in stages, in parallel, or with a latency SLO
# (docs/reference/applications.md).
#
# Rule 1: A variant names a model, never an application. So there are no cycles.
# Rule 2: A version that a variant pins by number exists, and is kept while it is pinned. A variant
#         without a number calls the serving version, and its model may be missing.
# Rule 3: From state machine version 7 on, an application *awaits* a model that was undeployed, and
#         does not call it. That ends when the former owner or the application's owner deploys it,
#         or when the application is set again. So taking the name gets nobody its requests.
# Rule 4: Every method either raises and has changed nothing, or has done all of it.
from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound
from idunno.base.ids import check_label
from idunno.coordinator.state_machine.schema.records import Record
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.formats import ensembles

APPLICATIONS_MAX: Final = 2_000
STAGES_MAX: Final = 16
VARIANTS_MAX: Final = 16
LABELS_MAX: Final = 16
TEXT_MAX: Final = 256
DEFAULT_MAX: Final = 1_024
"""The limit for a default output, in characters."""
WEIGHT_MAX: Final = 1_000_000
LATENCY_MAX_US: Final = 300_000_000
CACHE_MAX_S: Final = 30 * 86_400
MODES: Final = ("split", "join", "choose", *ensembles.MODES)
INPUT_TYPES: Final = ("bytes", "integers", "floats", "doubles", "strings")
_is_weight: Final = re.compile(r"[0-9]{1,9}(\.[0-9]{1,24})?(e-[0-9]{2})?").fullmatch


class VariantRecord(Record, frozen=True):
    model: str
    version: int = 0  # 0: the serving version
    weight: int = 1
    shadow: bool = False
    when: str = ""


class StageRecord(Record, frozen=True):
    variants: tuple[VariantRecord, ...]
    mode: str = "split"
    output: str = ""
    weights: tuple[str, ...] = ()  # as `repr` writes floats


class ApplicationRecord(Record, frozen=True):
    """The fields are explained in scheduler/api/applications.py."""

    name: str
    stages: tuple[StageRecord, ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    input_type: str = ""
    latency_us: int = 0
    default: str = ""  # JSON; "": there is none
    cache_s: int = 0
    durable: bool = False
    owner: str = ""
    # The models of rule 3, sorted, each with its former owner; "": that is unknown.
    awaited: tuple[tuple[str, str], ...] = ()


def variants(record: ApplicationRecord | None) -> Iterator[VariantRecord]:
    return (variant for stage in (record.stages if record is not None else ()) for variant in stage.variants)


class Applications:
    def __init__(self, records: Iterable[ApplicationRecord] = ()) -> None:
        self._records: dict[str, ApplicationRecord] = {}
        self._pins: dict[str, dict[int, set[str]]] = {}  # the applications, by model and version
        self._callers: dict[str, set[str]] = {}  # the applications, by model
        for record in records:
            self._add(record)

    def capture(self) -> Iterator[Row]:
        """The current state as rows for a snapshot."""
        return (("application", record, 10 + 2 * sum(1 for _ in variants(record))) for record in self.each())

    def __contains__(self, name: object) -> bool:
        return name in self._records

    def find(self, name: str) -> ApplicationRecord | None:
        return self._records.get(name)

    def get(self, name: str) -> ApplicationRecord:
        """Raises NotFound."""
        record = self.find(name)
        if record is None:
            raise NotFound(f"there is no application {name[:80]!r}; see `idunno app ls`")
        return record

    def each(self) -> list[ApplicationRecord]:
        """All applications, sorted by name."""
        return [record for _, record in sorted(self._records.items())]

    def calling(self, model: str) -> list[ApplicationRecord]:
        """The applications that name the model, sorted by name."""
        return [self._records[name] for name in sorted(self._callers.get(model, ()))]

    def is_called(self, model: str) -> bool:
        return model in self._callers

    def versions(self, model: str) -> list[int]:
        """The versions of the model that applications pin, in ascending order."""
        return sorted(self._pins.get(model, ()))

    def pins(self, model: str, version: int) -> bool:
        return version in self._pins.get(model, ())

    def check_unpinned(self, model: str) -> None:
        """Raises Conflict if an application pins a version of the model."""
        for version in self.versions(model):
            name = min(self._pins[model][version])
            raise Conflict(
                f"application {name} names version {version} of model {model}: change it, or `idunno app rm {name}`"
            )

    def set(self, record: ApplicationRecord) -> None:
        """`record` has passed `check_application`. Raises Exhausted."""
        if record.name in self._records:
            self.remove(record.name)
        elif len(self._records) >= APPLICATIONS_MAX:
            raise Exhausted(f"there are {APPLICATIONS_MAX} applications, which is the limit: `idunno app rm NAME`")
        self._add(record)

    def remove(self, name: str) -> None:
        """Raises NotFound."""
        for model, version in _pinned_versions(self.get(name)):
            by_version = self._pins[model]
            by_version[version].remove(name)
            if not by_version[version]:
                del by_version[version]
            if not by_version:
                del self._pins[model]
        for model in _models(self._records.pop(name)):
            self._callers[model].remove(name)
            if not self._callers[model]:
                del self._callers[model]

    def model_undeployed(self, model: str, owner: str) -> list[str]:
        """Returns the applications that have changed."""
        return [one.name for one in self.calling(model) if self._await(one, model, dict(one.awaited).get(model, owner))]

    def name_taken(self, model: str, owner: str) -> list[str]:
        """`owner` has deployed a model under a free name. Returns the applications that have
        changed."""
        changed = []
        for record in self.calling(model):
            former = dict(record.awaited).get(model, "")
            if self._await(record, model, None if owner in (former, record.owner) else former):
                changed.append(record.name)
        return changed

    def _await(self, record: ApplicationRecord, model: str, former_owner: str | None) -> bool:
        """None: the application may call the model. Returns whether that is a change."""
        others = [pair for pair in record.awaited if pair[0] != model]
        awaited = tuple(others if former_owner is None else sorted([*others, (model, former_owner)]))
        self._records[record.name] = replace(record, awaited=awaited)
        return awaited != record.awaited

    def _add(self, record: ApplicationRecord) -> None:
        self._records[record.name] = record
        for model in _models(record):
            self._callers.setdefault(model, set()).add(record.name)
        for model, version in _pinned_versions(record):
            self._pins.setdefault(model, {}).setdefault(version, set()).add(record.name)


def _models(record: ApplicationRecord) -> Iterable[str]:
    return dict.fromkeys(variant.model for variant in variants(record))


def _pinned_versions(record: ApplicationRecord) -> Iterable[tuple[str, int]]:
    return dict.fromkeys((variant.model, variant.version) for variant in variants(record) if variant.version)


def check_application(record: ApplicationRecord) -> None:
    """Check everything that does not depend on the models. Raises InvalidArgument."""
    check_label("application", record.name)
    try:
        _check_settings(record)
        for number, stage in enumerate(record.stages, 1):
            _check_stage(stage, number)
    except InvalidArgument as error:
        raise InvalidArgument(f"application {record.name}: {error}") from None


def _check_settings(record: ApplicationRecord) -> None:
    _check_range("the number of stages", len(record.stages), 0 if record.default else 1, STAGES_MAX)
    _check_range("the number of labels", len(record.labels), 0, LABELS_MAX)
    _check_range("the latency bound in microseconds", record.latency_us, 0, LATENCY_MAX_US)
    _check_range("the time in the cache in seconds", record.cache_s, 0, CACHE_MAX_S)
    _check_range("the length of the default output", len(record.default), 0, DEFAULT_MAX)
    for name, text in record.labels:
        check_label("label", name)
        _check_range(f"the length of label {name}", len(text), 0, TEXT_MAX)
    if record.input_type not in ("", *INPUT_TYPES):
        raise InvalidArgument(f"the input type is {record.input_type[:40]!r}: use one of {', '.join(INPUT_TYPES)}")


def _check_stage(stage: StageRecord, number: int) -> None:
    what = f"stage {number}"
    if stage.mode not in MODES:
        raise InvalidArgument(f"{what} has the mode {stage.mode[:40]!r}: use one of {', '.join(MODES)}")
    _check_range(f"the number of variants in {what}", len(stage.variants), 1, VARIANTS_MAX)
    _check_range(f"the length of the output of {what}", len(stage.output), 0, TEXT_MAX)
    _check_weights(stage, what)
    for variant in stage.variants:
        check_label("model", variant.model)
        _check_range(f"the version of {variant.model}", variant.version, 0, 1 << 62)
        _check_range(f"the weight of {variant.model}", variant.weight, 1, WEIGHT_MAX)
        _check_range(f"the length of `when` of {variant.model}", len(variant.when), 0, TEXT_MAX)
        if variant.when and stage.mode != "choose":
            raise InvalidArgument(f"{variant.model} has a `when`, but {what} has the mode {stage.mode}, not choose")
        if (variant.shadow or variant.weight != 1) and stage.mode != "split":
            raise InvalidArgument(f"{what} has the mode {stage.mode}: only a split has weights and shadows")
    if all(variant.shadow for variant in stage.variants):
        raise InvalidArgument(f"{what} has only shadows: one variant must serve")
    if stage.mode == "choose":
        if number == 1:
            raise InvalidArgument("stage 1 has the mode choose, but no stage before it that could choose")
        if len({variant.when for variant in stage.variants}) < len(stage.variants):
            raise InvalidArgument(f"two variants of {what} have the same `when`, or none")
    elif len({(variant.model, variant.version) for variant in stage.variants}) < len(stage.variants):
        raise InvalidArgument(f"{what} names a version twice")


def _check_weights(stage: StageRecord, what: str) -> None:
    if stage.mode not in ensembles.MODES:
        if stage.weights:
            raise InvalidArgument(f"{what} has the mode {stage.mode}: only vote and mean have `weights`")
    elif any(variant.shadow for variant in stage.variants):
        raise InvalidArgument(f"{what} has the mode {stage.mode}: only a split has shadows")
    elif len(stage.weights) not in (0, len(stage.variants)) or any(variant.weight != 1 for variant in stage.variants):
        raise InvalidArgument(f"{what} has the mode {stage.mode}: give the stage `weights`, with one for each model")
    elif not all(map(_is_weight, stage.weights)) or set(stage.weights) == {"0.0"}:
        raise InvalidArgument(f"the weights of {what} must be from 0 to below a billion, and one must be above 0")


def _check_range(what: str, value: int, low: int, high: int) -> None:
    if not low <= value <= high:
        raise InvalidArgument(f"{what} is {value}: it must be {low} to {high}")

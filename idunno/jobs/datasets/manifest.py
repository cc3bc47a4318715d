"""`_manifest.json`: which files of an output folder are parts, and what each was made from.

Whoever may write the folder may have written this file, so nothing in it is trusted.
"""

from __future__ import annotations

import hashlib
import io
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.jobs import urls
from idunno.jobs.datasets.delta import LAST_CHECKPOINT, LOG_FILE, Bundle, ColumnHistory
from idunno.jobs.datasets.notes import Note
from idunno.jobs.datasets.pieces import Carry, Natural, Span, Types
from idunno.jobs.datasets.sizing import RowCost
from idunno.jobs.datasets.spec import DatasetSpec, Receipt
from idunno.jobs.store import SPECIAL, STAGED, Entry

MANIFEST: Final = "_manifest.json"
SUCCESS: Final = "_SUCCESS"
MAGIC: Final = b'{"idunno":'
BYTES_MAX: Final = 512 * 1024**2
REMOVED_MAX: Final = 10_000
RECIPES_MAX: Final = 8
_PART_NAME: Final = re.compile(r"(?s).+\.\d{5,6}\.(parquet|csv|jsonl)")
_OPTIONS: Final = ("keep", "keep_all", "column", "params", "format", "escape_formulas", "schema", "per_file")

Outcomes = Mapping[int, Receipt | str]
"""Of the tasks that have ended: each one's receipt or error."""


class Part(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    name: str
    state: Literal["pending", "done", "superseded"]  # the last: other parts get its rows
    inputs: list[Entry]
    model: str  # a hash of its files, and its version
    options: str  # a hash of them, and of the types
    span: Span | None = None  # None: all rows
    version: str = ""  # its own, if it is done
    rows: Natural = 0  # while it is pending: those of an earlier part of its file
    row_errors: Natural = 0  # while it is pending: those of all earlier parts of its file
    error: str = ""  # why it is still pending
    task: int | None = None  # that writes it, until the run has committed
    is_orphan: bool = False  # its inputs are gone
    partition: dict[str, str | None] | None = None  # for the log of a Delta table
    notes: dict[str, Natural] | None = None  # counts by cause
    is_recent: bool = False  # reports cover it, until a run scores others after a successful one
    digest: str = ""  # of its bytes, by which a copy of the output is recognised
    referenced: str = ""  # the state of the files that its rows name (worker/datasets/references.py)
    file_rows: list[Natural] | None = None  # of each input, in a group of tables
    widenings: Natural = 0  # as in Manifest, when it was written
    carry: Carry | None = None  # until the part that it names is gone
    before: Part | None = None  # while it is pending: the finished part whose rows or name it takes
    replaced: frozenset[str] = frozenset()  # inputs of a group for which another part counts (unfinished.py)
    has_more: bool = False  # rows of its file follow its span, so that a missing last part shows

    @property
    def is_copy(self) -> bool:
        """Whether it only takes rows of an earlier part."""
        return self.carry is not None and self.carry.ranges is not None

    @property
    def is_scored(self) -> bool:
        """Whether the run gives its inputs to the model."""
        return self.state == "pending" and not self.is_copy

    def rows_by_input(self) -> list[int]:
        """Of a finished part."""
        return self.file_rows or ([self.rows] if len(self.inputs) == 1 else [1] * len(self.inputs))


class Recipe(msgspec.Struct, frozen=True):
    """What an earlier manifest said about its parts' columns. The fields are those of Manifest."""

    model: str
    options: dict[str, Any]
    types: Types
    first_kept: bytes | None
    widenings: Natural


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    idunno: Literal[1] = 1  # the version of this format
    job: str  # of the last run
    input: str
    plan: str  # its id; "" once the run has committed
    model: str  # as in Part
    options: dict[str, Any]
    types: Types
    is_fixed: bool = False  # a part was written with these types
    is_as_pandas: bool = False  # False: they are from 0.8.0 or earlier, which had other rules for cells and names
    first_kept: bytes | None = None  # `types.kept` before it grew; None: the run had the rules of 0.4.0
    cost: RowCost
    delta_columns: ColumnHistory | None = None  # of an input that is a Delta table
    delta_table: str = ""  # its id
    input_bundles: list[Bundle] = []  # its compacted files, whose sources have the results
    pulled_in: list[str] = []  # its folders outside `--where` that the run covers, as rows may have left them
    output_bundles: list[Bundle] = []  # of an output that is a Delta table: its compacted parts
    restored_to: int | None = None  # its state after a RESTORE, until the run has committed
    retired: list[Part] = []  # its latest removed parts, which a RESTORE may bring back
    retired_bundles: list[Bundle] = []  # its latest removed compacted files, for the same reason
    recipes: dict[str, Recipe] = {}  # the latest ones before its own, by `options_hash`, for the same reason
    widenings: Natural = 0  # how often a kept column has got another type, so that earlier parts are converted
    removed: list[str] = []  # parts that were deleted; a frozen worker may yet write them again
    notes: dict[str, Note] = {}  # an example of each cause that a part names
    parts: list[Part] = []

    @property
    def is_delta(self) -> bool:
        return self.options.get("format") == "delta"

    @property
    def compacted(self) -> set[str]:
        """The parts whose rows are in other files of the table, so that VACUUM may delete them."""
        return {part.path for bundle in self.output_bundles for part in bundle.sources}

    @property
    def options_hash(self) -> str:
        types = replace(self.types, kept=self.first_kept or self.types.kept, has_header=None, empty=())
        types = replace(types, readers=tuple(replace(one, empty=()) for one in types.readers))
        return hashlib.sha256(msgspec.json.encode((self.options, types), order="sorted")).hexdigest()[:16]


def is_output_name(name: str) -> bool:
    """Whether runs write files of such a name."""
    is_of_log = bool(LOG_FILE.search(name)) or name.endswith(LAST_CHECKPOINT)
    return name.rpartition("/")[2] in (MANIFEST, SUCCESS) or bool(_PART_NAME.fullmatch(name)) or is_of_log


def has_parts(names: Iterable[str]) -> bool:
    """Whether a run has written more than its manifest into an output with these files."""
    return any(name != MANIFEST and is_output_name(name) for name in names)


def options_of_parts(spec: DatasetSpec, kind: str, keys: Iterable[str]) -> dict[str, Any]:
    """All besides the model that decides what the parts hold, as it comes back from JSON."""
    options = {name: getattr(spec, name) for name in _OPTIONS} | {"input_format": kind, "hive_keys": sorted(keys)}
    if spec.names:
        options["names"] = spec.names
    if set(spec.dropped) != set(spec.keep):
        options["drop"] = spec.dropped
    return msgspec.json.decode(msgspec.json.encode(options), type=dict[str, Any])


def part_name(first_input: str, number: int, suffix: str) -> str:
    """Readers would skip the part of _DSC0001.JPG."""
    visible = "/".join(f"part{one}" if one[0] in "._" and "=" not in one else one for one in first_input.split("/"))
    return f"{visible}.{number:05d}.{suffix}"


def first_bytes(job: str) -> bytes:
    """Of every manifest that this job writes."""
    return msgspec.json.encode({"idunno": 1, "job": job}).removesuffix(b"}")


def encode(manifest: Manifest) -> bytes:
    """Each part is a line, and a step of its own, between which other threads can run."""
    content = io.BytesIO()  # a join would need three times the memory
    content.write(msgspec.json.encode(replace(manifest, parts=[])).removesuffix(b"]}"))
    for number, part in enumerate(manifest.parts):
        content.writelines((b",\n" if number else b"\n", msgspec.json.encode(part)))
    content.write(b"\n]}\n")
    return content.getvalue()


def decode(content: bytes, folder: str) -> Manifest:
    """Raises InvalidArgument."""
    try:
        fields = msgspec.json.decode(content, type=dict[str, msgspec.Raw])
        lines = msgspec.json.decode(fields.pop("parts", b"null"), type=list[msgspec.Raw])
        parts = [msgspec.json.decode(line, type=Part) for line in lines]
        manifest = replace(msgspec.json.decode(msgspec.json.encode(fields), type=Manifest), parts=parts)
        records = [*parts, *manifest.retired, *(part.before for part in parts if part.before)]
        for name in (*manifest.removed, *(part.name for part in records)):
            urls.join(folder, name)
            if not _PART_NAME.fullmatch(name):
                raise ValueError(f"{name[:200]!r} is not the name of a part")
        if len({part.name for part in parts}) < len(parts):
            raise ValueError("a part is listed twice")
        if any("//" in f"/{file.name}/" for part in records for file in part.inputs):
            raise ValueError("an input has no valid name")
        if not all(part.inputs and len(part.inputs) == len(part.rows_by_input()) for part in records):
            raise ValueError("the inputs of a part are missing")
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise InvalidArgument(
            f"{folder}{MANIFEST} is not a manifest that this version can use ({error}): restore it, or choose "
            "another output"
        ) from error
    return manifest


def continuing(manifest: Manifest, last: Manifest) -> Manifest:
    """A new run's manifest, with all that the last one says about the output."""
    names = ("parts", "removed", "notes", "output_bundles", "restored_to", "retired", "retired_bundles", "widenings")
    recipes = dict(last.recipes)
    if last.is_delta and last.options_hash != manifest.options_hash:
        recipes.pop(last.options_hash, None)
        recipes[last.options_hash] = Recipe(last.model, last.options, last.types, last.first_kept, last.widenings)
    kept = dict(list(recipes.items())[-RECIPES_MAX:])
    return replace(manifest, recipes=kept, **{name: getattr(last, name) for name in names})


def with_recipe_of_parts(manifest: Manifest) -> Manifest:
    """The manifest with the options and types of its parts, which a RESTORE has brought back."""
    hashes = {part.options for part in manifest.parts}
    known = [recipe for options, recipe in manifest.recipes.items() if options in hashes]
    if manifest.options_hash in hashes or not known:
        return manifest
    return replace(manifest, **msgspec.structs.asdict(known[-1]))


def with_outcomes(manifest: Manifest, outcomes: Outcomes, notes: Mapping[str, Note] | None = None) -> Manifest:
    """The manifest after these tasks. `notes`: of their run, by cause."""
    parts: dict[str, Part] = {}
    for part in manifest.parts:
        if part.task is None:
            parts.setdefault(part.name, part)
        else:
            parts |= {one.name: one for one in _ended(part, outcomes.get(part.task, part.error))}
    is_fixed = manifest.is_fixed or any(isinstance(outcome, Receipt) for outcome in outcomes.values())
    known = {**manifest.notes, **(notes or {})}
    named = {cause: known[cause] for part in parts.values() for cause in part.notes or () if cause in known}
    return replace(manifest, is_fixed=is_fixed, notes=named, parts=list(parts.values()))


def _ended(part: Part, outcome: Receipt | str) -> Iterator[Part]:
    """The part after its task, and one for each file that its group has left out."""
    if isinstance(outcome, str):
        yield replace(part, task=None, error=outcome)
        return
    is_copy = part.is_copy
    # Rows that stay were made from the files as they were then.
    referenced = part.referenced if part.carry and not part.carry.prefers_new else outcome.referenced
    carry = part.carry if part.carry and part.carry.part != part.name else None
    part = replace(
        part,
        task=None,
        error="",
        state="done",
        version=outcome.version,
        digest=outcome.digest,
        carry=carry,
        before=None,
    )
    if is_copy:
        yield replace(part, row_errors=outcome.copied_errors)
        return
    if outcome.file_rows:
        found = list(zip(part.inputs, outcome.file_rows, strict=True))
        yield from (failed_part(part, file, error) for file, error in found if isinstance(error, str))
        counted = {file: rows for file, rows in found if isinstance(rows, int)}
        part = replace(part, inputs=list(counted), file_rows=list(counted.values()))
    yield replace(
        part,
        rows=outcome.rows,
        row_errors=outcome.errors,
        notes=outcome.notes or None,
        referenced=referenced,
        is_recent=True,
    )


def failed_part(group: Part, file: Entry, error: str) -> Part:
    """The record of a group's file that has failed by itself. No file has its name."""
    name = part_name(f"{file.name}.failed", 0, group.name.rpartition(".")[2])
    return Part(name, "pending", [file], group.model, group.options, error=error)


def none_recent(manifest: Manifest, last: Manifest) -> Manifest:
    """After a successful run, which has not judged the errors outside a Delta table's selection."""
    unjudged = {part.name for part in last.parts if part.is_orphan and part.row_errors and last.is_delta}
    parts = [
        replace(one, is_recent=False) if one.is_recent and one.name not in unjudged else one for one in manifest.parts
    ]
    return replace(manifest, parts=parts)


def all_pending(manifest: Manifest) -> Manifest:
    """The manifest without the results of its own model. Those of earlier ones stay."""
    parts = with_outcomes(manifest, {}).parts
    wrong = {part.name for part in parts if part.state == "done" and part.model == manifest.model}
    return replace(manifest, parts=[replace(part, state="pending") if part.name in wrong else part for part in parts])


def check_owns(manifest: Manifest | None, folder: str, files: Iterable[Entry]) -> None:
    """Raises InvalidArgument if the folder has other files. Hidden ones, such as .DS_Store, are
    left alone."""
    if manifest is not None and manifest.is_delta:  # only the files in its log count
        return
    own = set() if manifest is None else {MANIFEST, SUCCESS, *manifest.removed, *(part.name for part in manifest.parts)}
    for file in files:
        if (file.name not in own or file.version == SPECIAL) and not file.name.rpartition("/")[2].startswith("."):
            raise InvalidArgument(
                f"{folder} has files that no run on this input has written, such as {file.name[:200]!r}: move them "
                "away, or choose an empty folder"
            )


def staged_files(files: Iterable[Entry]) -> list[Entry]:
    return [file for file in files if STAGED.fullmatch(file.name.rpartition("/")[2])]

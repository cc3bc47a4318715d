"""The settings, progress and report of a dataset job. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

import msgspec

from idunno.base.structs import AsDataclass

NOTES_SHOWN: Final = 5
"""Of each run in a list of many."""
STRICT_SINCE: Final = 12
"""The state machine version from which no node hides the kept columns from a model, deletes results
unasked, or ignores the failed rows of an ordinary job."""


class DatasetSpec(msgspec.Struct, AsDataclass, frozen=True, kw_only=True, omit_defaults=True):
    """What a user has asked for."""

    model: str
    input: str  # the URL of a folder or a file
    output: str  # the URL of a folder, with its final slash
    keep: tuple[str, ...] = ()
    keep_all: bool = False
    drop: tuple[str, ...] | None = None  # None: the kept columns, because 0.8.0 or earlier wrote this
    column: str = ""
    names: tuple[str, ...] = ()  # the columns of CSV files that have no header
    params: dict[str, Any] = {}
    format: Literal["parquet", "csv", "jsonl", "delta"] = "parquet"
    escape_formulas: bool = True
    schema: dict[str, str] = {}  # the types of input columns and outputs, as in "float64" or "string[]"
    per_file: bool = False  # each file is one call of the model
    # The rest does not change the results.
    batch_size: Annotated[int, msgspec.Meta(ge=0)] = 0  # the most rows of a new split; 0: chosen by their cost
    all: bool = False
    retry_errors: bool = False
    dry_run: bool = False
    delete: bool = True  # parts whose inputs are gone
    refuses_deletion: bool | None = None  # the user has not chosen `delete`; None: 0.8.0 or earlier wrote this
    share_results: bool = False  # more users may read the output than the input
    retain: str = ""  # how long the finished job is kept, as in "7d"; "": as the cluster says. Its output stays
    max_errors: int | str | None = None  # more row errors fail the run: a count, or a share as in "0.5%"; None: 0
    include: tuple[str, ...] = ()  # glob patterns
    exclude: tuple[str, ...] = ()
    where: tuple[str, ...] = ()  # conditions on partition keys
    keep_history: bool = False  # a new version of the model scores only new and changed files
    check_paths: bool = False  # parts are scored again if a file that their rows name has changed

    @property
    def dropped(self) -> tuple[str, ...]:
        """As `Options.drop`."""
        return self.keep if self.drop is None else self.drop

    @property
    def has_old_deletion(self) -> bool:
        """Whether `delete` is from 0.8.0 or earlier, where it was the default."""
        return self.delete and self.refuses_deletion is None

    @property
    def selection_options(self) -> list[str]:
        """The names of those that are given."""
        return [f"--{name}" for name in ("include", "exclude", "where") if getattr(self, name)]


def drop_option(keep: tuple[str, ...]) -> str:
    """What needs STRICT_SINCE if the dropped columns are not the kept ones."""
    if not keep:
        return "--drop without --keep"
    return f"giving the model its kept columns (add --drop {','.join(keep)} to hide them, and no others)"


def newest_option(spec: DatasetSpec) -> tuple[int, str] | None:
    """An option in use that older nodes would ignore, after the state machine version it needs."""
    if set(spec.dropped) != set(spec.keep):
        return STRICT_SINCE, drop_option(spec.keep)
    if (
        (spec.include or spec.exclude) and spec.delete and not spec.has_old_deletion
    ):  # 0.8.0 deletes what they leave out
        return STRICT_SINCE, "--include or --exclude without --no-delete"
    return None


class DatasetInfo(msgspec.Struct, AsDataclass, frozen=True, kw_only=True):
    """The part of a JobInfo that only dataset jobs have."""

    input: str
    output: str
    files: int = 0  # that this run scores
    files_done: int = 0
    schedule: str = ""  # that started it
    dry_run: bool = False


class FailedFile(msgspec.Struct, AsDataclass, frozen=True):
    file: str
    error: str


class DatasetNote(msgspec.Struct, AsDataclass, frozen=True, kw_only=True):
    """The notes of one cause. It may quote the input."""

    cause: str  # an id, by which the parts in `_manifest.json` name it
    text: str
    is_warning: bool = False  # results may be wrong, so it is listed as a problem
    count: int = 0  # of cells or rows; 0: it is about whole files
    files: int = 0
    examples: list[str] = []  # those with the highest counts

    def __str__(self) -> str:
        more = f" and {self.files - len(self.examples):,} more" if self.files > len(self.examples) else ""
        return f"{self.text} (in {', '.join(self.examples)}{more})"


class DatasetReport(msgspec.Struct, AsDataclass, frozen=True, kw_only=True):
    """What a run has done; until it has committed, and for a dry run, what it would do. The lists
    have the first names only; `_manifest.json` has all."""

    scored: int = 0  # input files
    unchanged: int = 0
    failed: int = 0
    deleted: int = 0  # parts
    scored_files: list[str] = []  # only of a dry run
    deleted_parts: list[str] = []
    failed_files: list[FailedFile] = []
    # These include the failed runs just before it. A run that scores nothing repeats them.
    row_errors: int = 0
    notes: list[DatasetNote] = []  # warnings first


class Receipt(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """The part that a task of a dataset job has written. The ledger stores it."""

    version: str
    rows: int = 0
    errors: int = 0  # of those rows
    notes: dict[str, int] = {}  # counts by cause (notes.py); written from state machine version 8 on
    # These are written from version 9 on, and are as in Part (manifest.py).
    digest: str = ""
    referenced: str = ""
    file_rows: list[int | str] = []  # a string is the error of a file that the part lacks
    copied_errors: int = 0  # among the rows of a copy, which scores none

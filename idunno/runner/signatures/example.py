"""Takes column names from the example of a new version, and tries the version on it."""

from __future__ import annotations

import re
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.formats.detection import kind_of_name
from idunno.inputs.common.column_matching import is_index
from idunno.inputs.common.rows import Budget
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import feeds
from idunno.models import model_toml, objects
from idunno.models.batching import Reason
from idunno.models.columns import by_position
from idunno.models.signature import Signature, row_size, rules_of, takes_frame, takes_raw
from idunno.runner.adapters.signature import DEFAULT_INPUTS
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.model import Unit
from idunno.runner.jobs.chunks import run_chunk

EXAMPLE_ROWS: Final = 16
"""How many rows of an example are tried."""
EXAMPLE_BYTES_SHOWN: Final = 16 * 1024
"""Each node keeps each signature."""
JSON_BYTES_READ: Final = 1024 * 1024
_ANY_ROWS: Final = Signature("", (DEFAULT_INPUTS["values"],), (), typed=True)
_TWO_RECORDS: Final = re.compile(rb'(?:(?!\n)[^"\n]*(?:"[^"]*"[^"\n]*)*\n){1,2}')


def example_of(folder: Path) -> Path | None:
    name = model_toml.of_folder(folder).example
    return folder / name if name else None


def with_names(signature: Signature, folder: Path) -> Signature:
    """A model that knows its columns only by position gets the names that its example has."""
    spec, width = signature.inputs[0], signature.training.width if signature.training else 0
    is_row = not takes_raw(signature) and spec.meaning == "numbers" and len(spec.row_shape) == 1
    if len(signature.inputs) > 1 or spec.columns or not (is_row or (width and takes_frame(signature))):
        return signature
    names = _names_in(folder)
    if len(names) < 2 or (row_size(spec) if is_row else width) not in (None, len(names)) or not by_position(names):
        return signature
    if is_row and spec.batch_axis == 0:
        spec = replace(spec, shape=(spec.shape[0], len(names)), loose=False)
    return replace(signature, inputs=(replace(spec, columns=names),))


def _names_in(folder: Path) -> tuple[str, ...]:
    """The columns of a fitted object's example, or of the file that model.toml names."""
    if (saved := objects.of_folder(folder)) is not None:
        return tuple(str(column.name) for column in saved.columns)
    if (example := example_of(folder)) is None:
        return ()
    kind, rules = kind_of_name(example.name) or "", rules_of(_ANY_ROWS)
    with (
        suppress(InvalidArgument),  # `with_example` reports it
        closing(open_source(str(example), kind, rules=rules, signature=_ANY_ROWS)) as source,
    ):
        for group in feeds(source.read(0, min(source.count(), 1), Budget()), _ANY_ROWS)[0]:
            if isinstance(row := group.rows["value"][0], dict):
                is_flat = not any(isinstance(cell, list | dict) for cell in row.values())
                return tuple(name for name in row if is_flat and not is_index(name))
    return ()


def with_example(model: BatchedModel, example: Path) -> Signature:
    """The signature with the example's start. What its rows show about batching is left to jobs.
    Raises ModelFailed unless the model succeeds on the first rows."""
    signature, policy, rules = model.signature, model.policy, rules_of(model.signature)
    raised: list[BaseException] = []  # a row's error has only the text
    on_error, model.inner.on_error = model.inner.on_error, raised.append
    try:
        with closing(
            open_source(str(example), kind_of_name(example.name) or "", rules=rules, signature=signature)
        ) as source:
            if not (count := min(source.count(), EXAMPLE_ROWS, model.chunk_rows(policy))):
                raise InvalidArgument("it has no rows")
            errors = run_chunk(model, source.read(0, count, Budget()), rules, model.context(unit=Unit.CHUNK)).errors
        if errors:
            raise ModelFailed(errors[min(errors)].error) from (raised[0] if raised else None)
    except (InvalidArgument, ModelFailed) as error:
        raise ModelFailed(f"it fails its example {example.name}: {error}") from error
    finally:
        model.inner.on_error = on_error
    if policy.is_untried:  # the deployer needs no warning
        policy = replace(policy, reason=Reason.OTHER, detail="it rejects synthetic rows, but succeeded on its example")
    return replace(signature.with_batching(policy), example=_start_of(example))


def _start_of(example: Path) -> str:
    """The first row as a request; "" if the file is not JSON or CSV, or the row is long."""
    kind = kind_of_name(example.name)
    with example.open("rb") as file:
        head = file.read(JSON_BYTES_READ)
    try:
        if kind == "json":
            rows = msgspec.json.decode(head)
            has_rows = isinstance(rows, list) and all(isinstance(row, list | dict | str) for row in rows)
            start = msgspec.json.encode(rows[:1] if has_rows else rows)
        elif kind == "jsonl":
            start = b"[%b]" % head.lstrip().partition(b"\n")[0]
        else:  # a header and a row, whose quoted cells may have newlines
            found = _TWO_RECORDS.match(head[: EXAMPLE_BYTES_SHOWN + 1] + b"\n")
            start = found[0] if found and kind == "csv" else b""
        return start.decode("utf-8-sig") if len(start) <= EXAMPLE_BYTES_SHOWN else ""
    except (msgspec.DecodeError, UnicodeDecodeError):  # it is compressed, cut off, or in another charset
        return ""

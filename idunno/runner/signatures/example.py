"""Tries a new version on the example that its model.toml names."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.formats.detection import kind_of_name
from idunno.inputs.common.rows import Budget
from idunno.inputs.formats import open_source
from idunno.models import model_toml
from idunno.models.batching import Reason
from idunno.models.signature import Signature, rules_of
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.model import Unit
from idunno.runner.jobs.chunks import run_chunk

EXAMPLE_ROWS: Final = 16
"""How many rows of an example are tried."""
EXAMPLE_BYTES_SHOWN: Final = 16 * 1024
"""Each node keeps each signature."""
JSON_BYTES_READ: Final = 1024 * 1024
_TWO_RECORDS: Final = re.compile(rb'(?:(?!\n)[^"\n]*(?:"[^"]*"[^"\n]*)*\n){1,2}')


def example_of(folder: Path) -> Path | None:
    name = model_toml.of_folder(folder).example
    return folder / name if name else None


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

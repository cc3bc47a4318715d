# Reads the bodies of online requests.
#
# Rule 1: a body is read by the readers of jobs. Only small JSON lists, and objects of plain
#         values, take a shorter way to the same arrays (records.py).
# Rule 2: a file is never kept open beyond its response: the next one gets the same path.
# Rule 3: a request's rows, error and note are those that it would get alone.
from __future__ import annotations

import os
import traceback
from collections.abc import Sequence
from functools import partial
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from idunno.base.errors import DiskFailed, IdunnoError, InternalError, InvalidArgument, TooLarge, Unavailable, from_code
from idunno.base.text import NOTE_CHARACTERS_MAX, one_line
from idunno.inputs.common.rows import Bad, Budget
from idunno.inputs.formats import open_bytes
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.ipc.inference import ROWS_MAX
from idunno.models import envelopes
from idunno.models.batching import BatchPolicy
from idunno.models.options import Options
from idunno.runner.batching import merging
from idunno.runner.batching.merging import Groups
from idunno.runner.batching.request_batch import SIZE_HINT, Batch, row_error
from idunno.runner.interface.model import CallContext, Model
from idunno.runner.records import Cells, RecordReader

BYTES_MAX: Final = 64 * 1024 * 1024
"""The size limit of one request after decompression."""


class _Plain(NamedTuple):
    """The requests of a batch that are plain records."""

    group: Group  # all their rows
    spans: dict[int, tuple[int, int]]  # by request: where its rows begin and end in the group
    notes: dict[int, str]


class BodyReader:
    def __init__(self, rows_max: int = ROWS_MAX) -> None:
        self._rows_max = rows_max
        self._records: RecordReader | None = None

    def read(
        self, kind: str, sizes: Sequence[int], data: memoryview, model: Model, context: CallContext, chosen: Options
    ) -> Batch:
        """The rows of the bodies in `data`, which have these sizes."""
        signature = context.signature
        bodies = [data[first:last] for first, last in pairwise(accumulate(sizes, initial=0))]
        if self._records is None or self._records.signature is not signature:
            self._records = RecordReader(signature, partial(open_bytes, kind="json", signature=signature))
        reader = None if chosen.column or signature.parameters else self._records  # a key may be a parameter
        try:
            plain = reader and _read_records(reader, bodies, kind, model, context)
        except Exception:  # noqa: BLE001 - it comes again below, as the error of the request that causes it
            plain = None
        if plain and len(plain.spans) == len(bodies) and _may_merge(plain.group, len(bodies), context.policy):
            rows = [last - first for first, last in plain.spans.values()]
            return Batch(rows, [(plain.group, plain.group.indices)], {}, plain.notes)
        batch, parsed = Batch([], [], {}, plain.notes if plain else {}), list[Groups]()
        for request, body in enumerate(bodies):
            if plain and request in plain.spans:
                groups = [plain.group.slice(*plain.spans[request])]
            else:
                try:
                    if reader and (alone := reader.alone(body, kind)):
                        groups, note = [alone[0]], _note(alone[1], model.note([alone[0]], context))
                    else:
                        groups, errors, note = parse_body(body, kind, model, context, chosen, self._rows_max)
                        batch.row_errors.update(errors)
                    batch.notes.update({request: note} if note else {})
                except Exception as error:  # noqa: BLE001 - a bug in a reader must not end the others' requests
                    groups, batch.errors[request] = [], _client_error(error)
            first = sum(batch.rows)
            parsed.append([(group, _shifted(group.indices, first)) for group in groups])
            batch.rows.append(sum(len(group.indices) for group in groups) + len(batch.row_errors))
        batch.groups.extend(merging.merge(parsed, context.policy))
        return batch


def _read_records(
    reader: RecordReader, bodies: Sequence[memoryview], kind: str, model: Model, context: CallContext
) -> _Plain | None:
    rows, spans, notes = list[Cells](), dict[int, tuple[int, int]](), dict[int, str]()
    for request, body in enumerate(bodies):
        if (records := reader.records(body, kind)) is not None:
            spans[request], notes[request] = (len(rows), len(rows) + len(records.rows)), records.note
            rows += records.rows
    group = reader.group(rows) if rows else None
    if group is None:
        return None
    # Few requests get a warning of the model, so it looks at all rows together first.
    warning = model.note([group], context)
    if len(spans) > 1 and (warning or not context.policy.merged):
        notes = {at: _note(note, model.note([group.slice(*spans[at])], context)) for at, note in notes.items()}
    elif warning or any(notes.values()):
        notes = {at: _note(note, warning) for at, note in notes.items()}
    return _Plain(group, spans, {at: note for at, note in notes.items() if note})


def _may_merge(group: Group, requests: int, policy: BatchPolicy) -> bool:
    return requests == 1 or (bool(policy.merged) and merging.may_split(group, policy))


def _note(of_reader: str, of_model: str) -> str:
    note = "; ".join(filter(None, (of_reader, of_model)))
    return note and one_line(note, characters_max=NOTE_CHARACTERS_MAX)


def parse_body(
    content: memoryview, kind: str, model: Model, context: CallContext, chosen: Options, rows_max: int = ROWS_MAX
) -> tuple[list[Group], dict[int, Bad], str]:
    """The rows, the errors of those that cannot be read, and a warning for the client. Raises
    IdunnoError, OSError."""
    signature = context.signature
    if signature.parameters:
        envelopes.check_none_left(bytes(content), signature, context.params)
    with open_bytes(content, kind, signature, chosen) as source:
        count = source.count()
        if count > rows_max:
            raise TooLarge(f"the request has {count} rows; the limit is {rows_max}: {SIZE_HINT}")
        groups: list[Group] = []
        errors: dict[int, Bad] = {}
        budget, rows, warning = Budget(BYTES_MAX), 0, ""
        while rows < count:
            chunk = source.read(rows, count, budget)
            found, bad = feeds(chunk, signature)
            for index, error in sorted(bad.items()):
                if not context.row_errors:
                    raise row_error(InvalidArgument, one_line(error.error, characters_max=1000), rows + index, count)
                errors[rows + index] = Bad(one_line(error.error))
            groups += [Group(_shifted(group.indices, rows), group.rows, group.shared) for group in found]
            warning = warning or model.note(found, context)
            rows += len(chunk.ids)
        return groups, errors, _note(source.note, warning)


def _shifted(indices: Sequence[int], by: int) -> Sequence[int]:
    """A range stays one, so that no later step needs a Python object for each row."""
    if isinstance(indices, range):
        return range(indices.start + by, indices.stop + by)
    return [index + by for index in indices]


def _client_error(error: Exception) -> IdunnoError:
    """A new error, because the trace of the old one would keep the request's bytes in memory."""
    if isinstance(error, Unavailable):  # a reader is not installed: a client would retry in vain
        return InvalidArgument(str(error))
    if isinstance(error, IdunnoError):
        return from_code(error.code, str(error), error.cause)
    if isinstance(error, OSError):
        return DiskFailed(f"the request cannot be read: {error.strerror}")
    if isinstance(error, MemoryError):
        return TooLarge(f"there is no memory for these rows: {SIZE_HINT}")
    last = traceback.extract_tb(error.__traceback__)[-1]
    where = f"{os.path.basename(last.filename)} line {last.lineno}"
    return InternalError(f"idunno failed to read the request ({type(error).__name__} in {where}): please report that")

# Reads the bodies of online requests.
#
# Rule 1: a body is read by the readers of jobs. Only JSON objects of plain values take a shorter
#         way to the same arrays (records.py).
# Rule 2: a file is never kept open beyond its response: the next one gets the same path.
# Rule 3: a request's rows, error and note are those that it would get alone.
from __future__ import annotations

import os
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import accumulate, chain, pairwise
from typing import Final

from idunno.base.descriptors import write
from idunno.base.errors import DiskFailed, IdunnoError, InternalError, InvalidArgument, TooLarge, Unavailable, from_code
from idunno.base.memory_files import memory_file
from idunno.base.text import NOTE_CHARACTERS_MAX, one_line
from idunno.inputs.common.rows import Budget, Chunk, Reader, Table
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.ipc.inference import ROWS_MAX, BodyRequest
from idunno.ipc.packets import Bytes
from idunno.models import envelopes
from idunno.models.options import NO_OPTIONS, Options
from idunno.models.signature import Signature, rules_of
from idunno.runner.batching import merging
from idunno.runner.batching.merging import Groups
from idunno.runner.interface.model import Model
from idunno.runner.records import Cells, RecordReader, Records
from idunno.runner.request_batch import SIZE_HINT, Batch, row_error

BYTES_MAX: Final = 64 * 1024 * 1024
"""The size limit of one request after decompression."""


class BodyReader:
    def __init__(self) -> None:
        self._records: RecordReader | None = None

    def read(self, message: BodyRequest, data: memoryview, model: Model, chosen: Options = NO_OPTIONS) -> Batch:
        signature, kind = model.signature, message.kind
        bodies = [data[first:last] for first, last in pairwise(accumulate(message.sizes, initial=0))]
        try:
            has_choices = chosen.column or signature.parameters  # a key may be a parameter
            plain, together = ({}, None) if has_choices else self._read_records(bodies, kind, signature)
            notes = _notes(plain, model)
        except Exception:  # noqa: BLE001 - it comes again below, as the error of the request that causes it
            plain, together, notes = {}, None, {}
        batch = Batch([], [], {}, notes)
        if together is not None and len(plain) == len(bodies) and _may_merge(together, len(bodies), signature):
            batch.rows.extend([len(records.rows) for records in plain.values()])
            batch.groups.append((together, together.indices))
            return batch
        parsed: list[Groups] = []
        first = taken = 0  # the rows so far, and those of them that are in `together`
        for request, body in enumerate(bodies):
            if together is not None and request in plain:
                count = len(plain[request].rows)
                groups, taken = (
                    [merging.slice_group(together, together.indices, taken, taken + count)[0]],
                    taken + count,
                )
            else:
                try:
                    count, groups, note = _parse_body(body, kind, model, chosen)
                    batch.notes.update({request: note} if note else {})
                except Exception as error:  # noqa: BLE001 - a bug in a reader must not end the others' requests
                    count, groups, batch.errors[request] = 0, [], _client_error(error)
            parsed.append([(group, [first + index for index in group.indices]) for group in groups])
            batch.rows.append(count)
            first += count
        batch.groups.extend(merging.merge(parsed, signature))
        return batch

    def _read_records(
        self, bodies: Sequence[memoryview], kind: str, signature: Signature
    ) -> tuple[dict[int, Records], Group | None]:
        """The requests that are plain records, and all their rows."""
        reader = self._records
        if reader is None or reader.signature is not signature:
            reader = self._records = RecordReader(signature, partial(_open_body, kind="json", signature=signature))
        plain = {request: found for request, body in enumerate(bodies) if (found := reader.records(body, kind))}
        together = reader.group(_rows_of(plain)) if plain else None
        return ({}, None) if together is None else (plain, together)


def _may_merge(group: Group, requests: int, signature: Signature) -> bool:
    return requests == 1 or (bool(signature.merged) and merging.may_split(group, signature))


def _rows_of(requests: Mapping[int, Records]) -> list[Cells]:
    return list(chain.from_iterable(records.rows for records in requests.values()))


def _notes(requests: Mapping[int, Records], model: Model) -> dict[int, str]:
    """By request. Few have a warning of the model, so it looks at all rows together first."""

    def warning(rows: list[Cells]) -> str:
        return model.note(lambda: Chunk(range(len(rows)), Table(list(rows))))

    is_clean = len(requests) > 1 and model.signature.merged and not warning(_rows_of(requests))
    notes = {request: _note(one.note, "" if is_clean else warning(one.rows)) for request, one in requests.items()}
    return {request: note for request, note in notes.items() if note}


def _note(of_reader: str, of_model: str) -> str:
    note = "; ".join(filter(None, (of_reader, of_model)))
    return note and one_line(note, characters_max=NOTE_CHARACTERS_MAX)


@contextmanager
def _open_body(content: Bytes, kind: str, signature: Signature, chosen: Options = NO_OPTIONS) -> Iterator[Reader]:
    """Raises IdunnoError, OSError."""
    file = memory_file("request")
    try:
        write(file, 0, [content])
        path = f"/proc/self/fd/{file}"
        with closing(open_source(path, kind, rules=rules_of(signature), signature=signature, options=chosen)) as source:
            yield source
    finally:
        os.close(file)


def _parse_body(content: memoryview, kind: str, model: Model, chosen: Options) -> tuple[int, list[Group], str]:
    """The row count, the rows and a warning for the client. Raises IdunnoError, OSError."""
    if model.signature.parameters:
        envelopes.check_none_left(bytes(content), model.signature, model.params)
    with _open_body(content, kind, model.signature, chosen) as source:
        count = source.count()
        if count > ROWS_MAX:
            raise TooLarge(f"the request has {count} rows; the limit is {ROWS_MAX}: {SIZE_HINT}")
        groups: list[Group] = []
        budget, rows, warning = Budget(BYTES_MAX), 0, ""
        while rows < count:
            chunk = source.read(rows, count, budget)
            found, bad = feeds(chunk, model.signature)
            for index, error in sorted(bad.items()):
                raise InvalidArgument(row_error(error.error, rows + index, count))
            groups += [Group([rows + i for i in group.indices], group.rows, group.shared) for group in found]
            warning = warning or model.note(lambda: chunk)  # noqa: B023 - called at once
            rows += len(chunk.ids)
        return count, groups, _note(source.note, warning)


def _client_error(error: Exception) -> IdunnoError:
    """A new error, because the trace of the old one would keep the request's bytes in memory."""
    if isinstance(error, Unavailable):  # a reader is not installed: a client would retry in vain
        return InvalidArgument(str(error))
    if isinstance(error, IdunnoError):
        return from_code(error.code, str(error))
    if isinstance(error, OSError):
        return DiskFailed(f"the request cannot be read: {error.strerror}")
    if isinstance(error, MemoryError):
        return TooLarge(f"there is no memory for these rows: {SIZE_HINT}")
    last = traceback.extract_tb(error.__traceback__)[-1]
    where = f"{os.path.basename(last.filename)} line {last.lineno}"
    return InternalError(f"idunno failed to read the request ({type(error).__name__} in {where}): please report that")

# Serves online requests in the process that holds a model.
#
# Rule 1: a batch holds the requests of several clients, which may run together (merging.py). A
#         response depends on its request alone: what is wrong with one refuses only that one.
# Rule 2: files are read by the readers of jobs, and outputs are written as jobs write them. So the
#         output for a file is the same here as in `idunno infer`.
# Rule 3: a file is never kept open beyond its response: the next one gets the same path.
# Rule 4: what requests show about batching holds for later requests in this process. Jobs go by
#         their own rows, and only their verdict is stored.
from __future__ import annotations

import math
import os
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Any, Final

import msgspec
import numpy as np

from idunno.base.descriptors import write
from idunno.base.errors import (
    Conflict,
    DeadlineExceeded,
    DecodeError,
    DiskFailed,
    IdunnoError,
    InternalError,
    InvalidArgument,
    ModelFailed,
    TooLarge,
    Unavailable,
    from_code,
)
from idunno.base.memory_files import memory_file
from idunno.base.text import NOTE_CHARACTERS_MAX, one_line
from idunno.inputs.common.rows import Array, Bad, Budget
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.ipc.activity import Activity
from idunno.ipc.chunk_size import ChunkSize
from idunno.ipc.inference import (
    ROWS_MAX,
    BatchRequest,
    BatchResponse,
    BodyRequest,
    Output,
    Refusal,
    RowsRequest,
    StreamRequest,
    decode_request,
    encode,
)
from idunno.ipc.packets import Bytes, Packets, close_all
from idunno.models.signature import TEXT, Signature, batching_note, rules_of
from idunno.runner import merging, tensors
from idunno.runner.interface.model import Model, RowOutput
from idunno.runner.merging import Groups
from idunno.runner.streams import Streams
from idunno.runner.turns import CHUNK_S

BYTES_MAX: Final = 64 * 1024 * 1024
"""Of one request, decompressed."""
RESPONSE_BYTES_MAX: Final = 4 * BYTES_MAX
UNWRITABLE: Final = TypeError, ValueError, UnicodeEncodeError, RecursionError
"""What encoding raises for an output that JSON cannot represent."""
MORE: Final = "send fewer rows, or run a batch job with `idunno infer`"
PASSES: Final = 8
"""After so many requests have passed the check, later ones are not checked. A slow one counts once
for each second."""


class Batch(msgspec.Struct, frozen=True):
    """The rows of a batch, numbered through all its requests."""

    rows: list[int]  # of each request
    groups: Groups
    errors: dict[int, IdunnoError]  # why requests are refused
    notes: dict[int, str] = {}  # by request

    def request(self, place: int) -> int:
        """The request to which a row belongs."""
        for at, rows in enumerate(self.rows):
            if place < rows:
                return at
            place -= rows
        raise AssertionError("a row of no request")

    def refuse(self, place: int, cls: type[IdunnoError], error: str) -> None:
        """Refuse the request to which this row belongs, if it is not refused yet."""
        at = self.request(place)
        row = place - sum(self.rows[:at])
        self.errors.setdefault(at, cls(_of_row(error, row, self.rows[at])))

    def spans(self) -> Iterator[tuple[int, int]]:
        """Where each request that is not refused begins and ends among the `good` rows."""
        return pairwise(accumulate((rows for at, rows in enumerate(self.rows) if at not in self.errors), initial=0))

    def good(self) -> list[int]:
        """The rows of the requests that are not refused."""
        found: list[int] = []
        first = 0
        for at, rows in enumerate(self.rows):
            if at not in self.errors:
                found += range(first, first + rows)
            first += rows
        return found


class RequestHandler:
    """The process's end of its channel."""

    def __init__(self, packets: Packets, model: Callable[[], Model], activity: Activity) -> None:
        self._packets, self._model, self._activity = packets, model, activity
        self._signature: Signature | None = None  # the signature to which the next two belong
        self._rules, self._specs = "", list[tuple[str, np.dtype[Any], list[int]]]()
        self._checked: tuple[Signature, Signature] | None = None  # a signature, and what requests made of it
        self._passes = 0.0
        self._ends_s = math.inf  # of the current batch
        self._speed, self._streams = ChunkSize(), Streams()
        self._json = msgspec.json.Encoder()

    def fileno(self) -> int:
        return self._packets.fileno()

    def serve_next(self) -> bool:
        """Serve the next batch. Returns False if there is none. Raises Ended."""
        packet = self._packets.receive()
        if packet is None:
            return False
        if packet.descriptors:
            close_all(packet.descriptors)
        message = decode_request(packet.head)
        began_s = time.monotonic()
        self._activity.begin(began_s)
        if type(message) is StreamRequest:
            response, data = self._step(message, packet.data, began_s)
        else:
            response, data = self._run_batch(message, packet.data, began_s)
        if self._streams:
            self._streams.expire(began_s)
            response = msgspec.structs.replace(response, open_streams=len(self._streams))
        self._activity.end(time.monotonic() - began_s)
        # A gateway that does not read has ended or hangs, so its clients get no response anyway.
        self._packets.send(encode(response), data)
        return True

    def expire_streams(self) -> bool:
        """Call this now and then while no request comes. Returns whether any stream is open."""
        if self._streams:
            self._activity.begin(time.monotonic())  # the code that closes one may hang
            self._streams.expire(time.monotonic())
            self._activity.end(0.0)
        return bool(self._streams)

    # -- inside ------------------------------------------------------------------------------------

    def _run_batch(
        self, message: BatchRequest, data: memoryview, began_s: float
    ) -> tuple[BatchResponse, Sequence[Bytes]]:
        model, self._ends_s = self._model(), began_s + message.left_s
        stored, model.before_call = model.signature, self._before_call
        before = model.signature = self._checked[1] if self._checked and self._checked[0] is stored else stored
        try:
            batch = (
                self._unpacked(message, data, model)
                if isinstance(message, RowsRequest)
                else _read(message, data, model)
            )
            outputs, parts = self._outputs(message, model, batch)
            if not model.signature.merged and not model.signature.whole:
                _note_rows_apart(model, batch)
        finally:
            if model.signature is not before:
                self._keep(stored, model.signature, time.monotonic() - began_s)
            model.signature, model.before_call = stored, None
        errors, rows, refused = batch.errors, batch.rows, []
        if errors:
            refused = [Refusal(at, one.code, one_line(str(one), characters_max=1000)) for at, one in errors.items()]
            rows = [0 if at in errors else count for at, count in enumerate(rows)]
        took_s, apart = time.monotonic() - began_s, len(outputs) > len(stored.outputs)
        return BatchResponse(message.id, rows, took_s, refused, outputs, batch.notes, apart=apart), parts

    def _step(self, request: StreamRequest, data: memoryview, began_s: float) -> tuple[BatchResponse, Sequence[Bytes]]:
        model, notes, chunk = self._model(), dict[int, str](), None
        try:
            if request.step in ("open", "try"):
                batch = _read(request, data, model)
                if batch.errors:
                    raise batch.errors[0]
                if model.signature.streams and batch.rows == [1]:
                    self._streams.open(request.stream, model.stream(batch.groups[0][0]), began_s)
                    notes = batch.notes
                elif request.step == "try":
                    return self._run_batch(request, data, began_s)
                elif model.signature.streams:
                    raise InvalidArgument(f"a stream takes one input, but the request has {batch.rows[0]}")
                else:
                    raise InvalidArgument("the model does not stream: it has no `stream` generator")
            if request.step == "close":
                self._streams.close(request.stream)
            else:
                chunk = self._streams.chunk(request.stream, request.sequence, began_s + request.keep_s)
        except IdunnoError as error:
            refusal = Refusal(0, error.code, one_line(str(error), characters_max=1000))
            return BatchResponse(request.id, [0], time.monotonic() - began_s, [refusal]), ()
        rows, lines = ([0], []) if chunk is None else ([1], [chunk, b"\n"])
        return BatchResponse(request.id, rows, time.monotonic() - began_s, notes=notes, streamed=True), lines

    def _keep(self, stored: Signature, checked: Signature, took_s: float) -> None:
        """Remember what a check has shown. One request's few rows may pass by chance, so a pass
        counts only for that request until several have passed."""
        has_passed = checked.whole or (checked.batched and not checked.missing_apart)
        self._passes += max(1.0, took_s) if has_passed else 0
        if not has_passed or self._passes >= PASSES:
            self._checked = stored, checked

    def _before_call(self) -> None:
        """Raises DeadlineExceeded."""
        now_s = time.monotonic()
        if now_s >= self._ends_s:
            raise DeadlineExceeded("the request timed out before the model finished")
        self._activity.begin(now_s)  # the model's timeout is for each call

    def _outputs(self, message: BatchRequest, model: Model, batch: Batch) -> tuple[list[Output], list[bytes]]:
        try:
            if message.tensors:
                return self._tensors(model, batch, message.apart)
            return [], [self._values(model, batch)]
        except (DeadlineExceeded, ModelFailed) as error:
            # The deadline is that of the last request. A failure that comes here belongs to no
            # single row.
            for at in range(len(batch.rows)):
                batch.errors.setdefault(at, from_code(error.code, str(error)))
            return [], []

    def _unpacked(self, message: RowsRequest, data: memoryview, model: Model) -> Batch:
        signature = model.signature
        if self._signature is not signature:
            self._signature, self._rules = signature, rules_of(signature)
            # The numbers come little-endian. An open axis takes what there is.
            self._specs = [
                (spec.name, np.dtype(spec.type).newbyteorder("<"), [-1 if n is None else n for n in spec.row_shape])
                for spec in signature.inputs
                if spec.type != TEXT
            ]
        if message.rules != self._rules:
            why = Conflict("the model was just replaced by one with other inputs: send the request again")
            return Batch(message.rows, [], dict.fromkeys(range(len(message.rows)), why))
        try:
            found = self._arrays(message, data)
        except ValueError as error:
            wrong = DecodeError(f"these bytes are not rows for the model: {error}")
            return Batch(message.rows, [], dict.fromkeys(range(len(message.rows)), wrong))
        places = range(sum(message.rows))
        batch = Batch(message.rows, [(Group(places, found, {}), places)], {})
        if not signature.merged and len(batch.rows) > 1:
            batch.groups[:] = [merging.part(*batch.groups[0], first, last) for first, last in batch.spans()]
        return batch

    def _arrays(self, message: RowsRequest, data: memoryview) -> dict[str, Array]:
        """The values of each input. Raises ValueError."""
        count, at = sum(message.rows), 0
        found: dict[str, Array] = {}
        for (name, kind, shape), size in zip(self._specs, message.sizes, strict=True):
            # Copy, because the data is not aligned, and its buffer is reused.
            array = np.frombuffer(data[at : at + size], kind).copy()
            found[name] = array.reshape(count, *shape)
            at += size
        return found

    def _values(self, model: Model, batch: Batch) -> bytes:
        """A line of JSON for each row of the requests that are not refused."""
        values: list[object] = [None] * sum(batch.rows)
        sizes = [0] * len(batch.rows)
        for group, places in self._parts(model, batch):
            for place, result in zip(places, _row_outputs(model, batch, group, places), strict=True):
                if isinstance(result, Bad):
                    batch.refuse(place, ModelFailed, result.error)
                else:
                    values[place] = result.output
            if len(places) < len(values):  # else all is there already
                self._check_size(batch, values, places, sizes)
        try:
            return self._json.encode_lines([values[place] for place in batch.good()] if batch.errors else values)
        except UNWRITABLE:
            for place in batch.good():
                try:
                    self._json.encode(values[place])
                except UNWRITABLE as error:
                    batch.refuse(place, ModelFailed, f"an output cannot be written as JSON: {error}")
            return self._json.encode_lines([values[place] for place in batch.good()])

    def _check_size(self, batch: Batch, values: list[object], places: Sequence[int], sizes: list[int]) -> None:
        """Refuse requests whose responses become too large, and drop their outputs."""
        try:
            a_row = len(self._json.encode(values[places[0]]))
        except UNWRITABLE:  # reported when all rows are encoded
            return
        for place in places:
            sizes[batch.request(place)] += a_row
        for request, size in enumerate(sizes):
            if size > RESPONSE_BYTES_MAX and request not in batch.errors:
                first = sum(batch.rows[:request])
                values[first : first + batch.rows[request]] = [None] * batch.rows[request]
                batch.errors[request] = TooLarge(f"the response is larger than {RESPONSE_BYTES_MAX >> 20} MiB: {MORE}")

    def _tensors(self, model: Model, batch: Batch, may_be_apart: bool) -> tuple[list[Output], list[bytes]]:
        """The outputs of the requests that are not refused."""
        try:
            columns = self._columns(model, batch)
        except ModelFailed:
            self._values(model, batch)  # finds the requests that caused it
            good = batch.good()
            if not good:
                return [], []
            columns = self._columns(model, _only(batch, good))
        else:
            if batch.errors:
                good = batch.good()
                columns = [[column[place] for place in good] for column in columns]
        named = list(zip((spec.name for spec in model.signature.outputs), columns, strict=True))
        is_apart = may_be_apart and len(batch.rows) > 1 and any(map(tensors.depends_on_all_rows, columns))
        if is_apart:
            named = [(name, column[first:last]) for first, last in batch.spans() for name, column in named]
        written = [tensors.written(name, column) for name, column in named]
        return [output for output, _ in written], [content for _, content in written]

    def _columns(self, model: Model, batch: Batch) -> list[Array | list[Any]]:
        """For each output its part for each row. Raises ModelFailed if the model rejects any
        row."""
        count = sum(batch.rows)
        if len(batch.groups) == 1 == count and not batch.errors:  # nothing is to cut or to put together
            return model.tensors(batch.groups[0][0])
        found: list[list[Any]] = [[None] * count for _ in model.signature.outputs]
        for group, places in self._parts(model, batch):
            columns = model.tensors(group)
            if len(places) == len(found[0]) and isinstance(places, range):  # the usual case
                return columns
            for whole, part in zip(found, columns, strict=True):
                for place, value in zip(places, part, strict=True):
                    whole[place] = value
        return list(found)

    def _parts(self, model: Model, batch: Batch) -> Iterator[tuple[Group, Sequence[int]]]:
        """Groups that take about CHUNK_S each, as far as they may be cut."""
        size = model.signature.batch or 1
        for group, places in batch.groups:
            first = 0
            while first < len(places):
                began_s = time.monotonic()
                if batch.errors and batch.request(places[first]) in batch.errors:
                    first += 1
                    continue
                last = first + min(model.rows_max, -(-self._speed.rows(CHUNK_S) // size) * size)
                if first == 0 and (last >= len(places) or not merging.may_cut(group, model.signature)):
                    last = len(places)
                    yield group, places
                else:
                    yield merging.part(group, places, first, last)
                last = min(last, len(places))
                self._speed.took(last - first, time.monotonic() - began_s)
                first = last


def _row_outputs(model: Model, batch: Batch, group: Group, places: Sequence[int]) -> Sequence[RowOutput | Bad]:
    try:
        return model.predict_group(group)
    except ModelFailed as error:  # it seems to reject all rows, but these may be mostly one request's
        each = list(merging.apart(group, places, list(map(batch.request, places))))
        if len(each) == 1:
            return [Bad(str(error))] * len(places)
    return [result for one in each for result in _row_outputs(model, batch, *one)]


def _note_rows_apart(model: Model, batch: Batch) -> None:
    """Tell callers whose rows ran separately, unlike in the model's own library."""
    note = batching_note(model.signature)
    for group, places in batch.groups if note else ():
        if (
            len(places) > 1
            and model.keeps_apart(group)
            and note not in batch.notes.get(at := batch.request(places[0]), "")
        ):
            batch.notes[at] = "; ".join(filter(None, (batch.notes.get(at), note)))


def _read(message: BodyRequest, data: memoryview, model: Model) -> Batch:
    rows: list[int] = []
    found: list[Groups] = []
    errors: dict[int, IdunnoError] = {}
    notes: dict[int, str] = {}
    at = 0
    for request, size in enumerate(message.sizes):
        first = sum(rows)
        try:
            count, groups, note = _opened(data[at : at + size], message.kind, model)
            if note:
                notes[request] = one_line(note, characters_max=NOTE_CHARACTERS_MAX)
            found.append([(group, [first + place for place in group.places]) for group in groups])
            rows.append(count)
        except Exception as error:  # noqa: BLE001 - a bug in a reader must not end the others' requests
            rows.append(0)
            errors[request] = _reason(error)
        at += size
    return Batch(rows, merging.calls(found, model.signature), errors, notes)


def _reason(error: Exception) -> IdunnoError:
    """A new error, because the trace of the old one would keep the request's bytes in memory."""
    if isinstance(error, Unavailable):  # a reader is not installed: a client would retry in vain
        return InvalidArgument(str(error))
    if isinstance(error, IdunnoError):
        return from_code(error.code, str(error))
    if isinstance(error, OSError):
        return DiskFailed(f"the request cannot be read: {error.strerror}")
    if isinstance(error, MemoryError):
        return TooLarge(f"there is no memory for these rows: {MORE}")
    last = traceback.extract_tb(error.__traceback__)[-1]
    place = f"{os.path.basename(last.filename)} line {last.lineno}"
    return InternalError(f"idunno failed to read the request ({type(error).__name__} in {place}): please report that")


def _opened(content: memoryview, kind: str, model: Model) -> tuple[int, list[Group], str]:
    """How many rows a file has, the rows, and what the client must know of them. Raises
    IdunnoError, OSError."""
    file = memory_file("request")
    try:
        write(file, 0, [content])
        source = open_source(f"/proc/self/fd/{file}", kind, rules=rules_of(model.signature), signature=model.signature)
        try:
            count = source.count()
            if count > ROWS_MAX:
                raise TooLarge(f"the request has {count} rows; the limit is {ROWS_MAX}: {MORE}")
            groups: list[Group] = []
            budget, rows, untrained = Budget(BYTES_MAX), 0, ""
            while rows < count:
                chunk = source.read(rows, count, budget)
                found, bad = feeds(chunk, model.signature)
                for place, error in sorted(bad.items()):
                    raise InvalidArgument(_of_row(error.error, rows + place, count))
                groups += [Group([rows + place for place in group.places], group.rows, group.whole) for group in found]
                untrained = untrained or model.note(lambda: chunk)  # noqa: B023 - called at once
                rows += len(chunk.ids)
            return count, groups, "; ".join(filter(None, (source.note, untrained)))
        finally:
            source.close()
    finally:
        os.close(file)


def _only(batch: Batch, good: Sequence[int]) -> Batch:
    """The batch with only these rows, renumbered."""
    new = {place: at for at, place in enumerate(good)}
    groups: Groups = []
    for group, places in batch.groups:
        kept = [at for at, place in enumerate(places) if place in new]
        rows = {name: array[kept] for name, array in group.rows.items()}
        if kept:
            groups.append((Group(range(len(kept)), rows, group.whole), [new[places[at]] for at in kept]))
    return Batch([len(good)], groups, {})


def _of_row(error: str, row: int, rows: int) -> str:
    """The error of a row is worded to follow the row's name, which a lone row lacks."""
    if rows > 1:
        return f"row {row}: {error}"
    return f"the row {error}" if error.startswith(("has ", "is ", "holds ", "begins ")) else error

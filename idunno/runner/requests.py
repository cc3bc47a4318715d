# Serves online requests in the process that holds a model.
#
# Rule 1: a batch holds the requests of several clients, which may run together (merging.py). A
#         response depends on its request alone: an error in one request fails no other.
# Rule 2: files are read by the readers of jobs, and outputs are written as jobs write them. So the
#         output for a file is the same here as in `idunno infer`.
# Rule 3: a batch-invariance verdict from requests applies to later requests in this process. Jobs
#         check their own rows, and only their verdict is stored.
from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import msgspec
import numpy as np

from idunno.base.errors import (
    Conflict,
    DeadlineExceeded,
    DecodeError,
    InvalidArgument,
    ModelFailed,
    TooLarge,
    from_code,
)
from idunno.base.text import one_line
from idunno.inputs.common.rows import Array, Bad
from idunno.inputs.tensors.feeds import Group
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
from idunno.models import options, parameters
from idunno.models.signature import TEXT, Signature, batching_note, rules_of
from idunno.runner import invocations, tensors
from idunno.runner.batching import merging
from idunno.runner.batching.merging import Groups
from idunno.runner.bodies import BodyReader
from idunno.runner.compat import CompatCallServer
from idunno.runner.interface.model import Model, Resized, RowOutput
from idunno.runner.interface.outputs import json_rows
from idunno.runner.jobs.time_slicer import CHUNK_S
from idunno.runner.request_batch import SIZE_HINT, Batch

RESPONSE_BYTES_MAX: Final = 256 * 1024 * 1024
ENCODE_ERRORS: Final = TypeError, ValueError, UnicodeEncodeError, RecursionError
"""What encoding raises for an output that JSON cannot represent."""
PASSES_NEEDED: Final = 8
"""After this many requests pass the batch-invariance check, later requests skip it. A slow request
counts once for each second."""


class RequestHandler:
    """The model process's end of the channel that carries the gateway's batches."""

    def __init__(self, packets: Packets, model: Callable[[], Model], activity: Activity) -> None:
        self._packets, self._model, self._activity = packets, model, activity
        self._signature: Signature | None = None  # the source of the next two fields
        self._rules_id, self._specs = "", list[tuple[str, np.dtype[Any], list[int]]]()
        self._verdict: tuple[Signature, Signature] | None = None  # as stored, and with the last verdict
        self._pass_count = 0.0
        self._deadline_s = math.inf  # of the current batch
        self._bodies, self._chunk_size = BodyReader(), ChunkSize()
        # The model's timeout is for each step.
        self._calls = CompatCallServer(model, self._run_batch, lambda: activity.begin(time.monotonic()))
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
            response, data = self._calls.serve(message, packet.data)
        else:
            response, data = self._run_batch(message, packet.data, began_s)
        if self._calls:
            response = msgspec.structs.replace(response, open_streams=self._calls.expire(began_s))
        self._activity.end(time.monotonic() - began_s)
        # A gateway that does not read has ended or hangs, so its clients get no response anyway.
        self._packets.send(encode(response), data)
        return True

    def expire_streams(self) -> bool:
        """Call this now and then while no request comes. Returns whether any stream is open."""
        if self._calls:
            self._activity.begin(time.monotonic())  # closing a generator may hang
            self._calls.expire(time.monotonic())
            self._activity.end(0.0)
        return bool(self._calls)

    def _run_batch(
        self, message: BatchRequest, data: memoryview, began_s: float
    ) -> tuple[BatchResponse, Sequence[Bytes]]:
        model, self._deadline_s = self._model(), began_s + message.left_s
        stored, model.before_call = model.signature, self._before_call
        before = model.signature = self._verdict[1] if self._verdict and self._verdict[0] is stored else stored
        try:
            if message.options and isinstance(message, BodyRequest) and (chosen := invocations.options_of(message)):
                return invocations.serve(message, data, model, chosen)
            batch = self._read_batch(message, data, model)
            is_apart = model.signature.whole and (message.apart or not message.tensors or len(batch.rows) == 1)
            outputs, parts = (self._run_apart if is_apart else self._run_together)(message, model, batch)
            if not model.signature.merged and not model.signature.whole:
                _warn_unbatched(model, batch)
        finally:
            if model.signature is not before:
                self._record_verdict(stored, model.signature, time.monotonic() - began_s)
            model.signature, model.before_call = stored, None
        if message.options and len(batch.errors) < len(batch.rows):
            offered = options.decode(message.options).offered
            _note_ignored(batch, parameters.ignored_note((one.name for one in stored.parameters), offered))
        errors, rows, refusals = batch.errors, batch.rows, []
        if errors:
            refusals = [Refusal(i, one.code, one_line(str(one), characters_max=1000)) for i, one in errors.items()]
            rows = [0 if i in errors else count for i, count in enumerate(rows)]
        took_s, is_split = time.monotonic() - began_s, len(outputs) > len(stored.outputs)
        return BatchResponse(message.id, rows, took_s, refusals, outputs, batch.notes, apart=is_split), parts

    def _record_verdict(self, stored: Signature, checked: Signature, took_s: float) -> None:
        """A request's few rows may pass by chance, so a pass is kept only after PASSES_NEEDED."""
        if stored.whole and not checked.whole:  # it must not change how other callers' tables are run
            self._pass_count, self._verdict = -math.inf, None
            return
        has_passed = checked.whole or (checked.batched and not checked.missing_apart)
        self._pass_count += max(1.0, took_s) if has_passed else 0
        if not has_passed or self._pass_count >= PASSES_NEEDED:
            self._verdict = stored, checked

    def _before_call(self) -> None:
        """Raises DeadlineExceeded."""
        now_s = time.monotonic()
        if now_s >= self._deadline_s:
            raise DeadlineExceeded("the request timed out before the model finished")
        self._activity.begin(now_s)  # the model's timeout is for each call

    def _run_apart(self, message: BatchRequest, model: Model, batch: Batch) -> tuple[list[Output], list[bytes]]:
        """Run each request as a batch of its own, since it may get any number of outputs."""
        outputs, parts, first = list[Output](), list[bytes](), 0
        for request, count in enumerate(list(batch.rows)):
            groups = [(group, [i - first for i in at]) for group, at in batch.groups if first <= at[0] < first + count]
            alone, first = Batch([count], list(groups), {}), first + count
            if request in batch.errors:
                continue
            try:
                some, data = self._run_model(message, model, alone)
            except Resized as resized:
                some, data = _encode_resized(resized, model.signature, alone, as_tensors=message.tensors)
                batch.rows[request] = resized.count
                batch.notes[request] = "; ".join(filter(None, (batch.notes.get(request), str(resized))))
            if alone.errors:
                batch.errors[request] = alone.errors[0]
            else:
                outputs, parts = outputs + some, parts + data
        return outputs, parts

    def _run_together(self, message: BatchRequest, model: Model, batch: Batch) -> tuple[list[Output], list[bytes]]:
        try:
            return self._run_model(message, model, batch)
        except Resized as resized:  # the gateway of an earlier release cannot read such a response
            batch.errors.update(dict.fromkeys(range(len(batch.rows)), ModelFailed(str(resized))))
            return [], []

    def _run_model(self, message: BatchRequest, model: Model, batch: Batch) -> tuple[list[Output], list[bytes]]:
        try:
            if message.tensors:
                return self._run_tensors(model, batch, message.apart)
            return [], [self._run_json(model, batch)]
        except (DeadlineExceeded, ModelFailed) as error:
            # The latest deadline has passed, or the failure is not specific to a row.
            for request in range(len(batch.rows)):
                batch.errors.setdefault(request, from_code(error.code, str(error)))
            return [], []

    def _read_batch(self, message: BatchRequest, data: memoryview, model: Model) -> Batch:
        """The batch's rows. It gives the model the batch's parameters."""
        try:
            chosen = options.decode(message.options)
            model.params = parameters.of_request(model.signature.parameters, chosen)
        except InvalidArgument as error:
            count = len(message.rows if isinstance(message, RowsRequest) else message.sizes)
            return Batch([0] * count, [], dict.fromkeys(range(count), InvalidArgument(str(error))))
        if isinstance(message, RowsRequest):
            return self._unpack_rows(message, data, model)
        return self._bodies.read(message, data, model, chosen)

    def _unpack_rows(self, message: RowsRequest, data: memoryview, model: Model) -> Batch:
        signature = model.signature
        if self._signature is not signature:
            self._signature, self._rules_id = signature, rules_of(signature)
            # Packed rows are little-endian. A dynamic axis (-1) is inferred from the data size.
            self._specs = [
                (spec.name, np.dtype(spec.type).newbyteorder("<"), [-1 if n is None else n for n in spec.row_shape])
                for spec in signature.inputs
                if spec.type != TEXT
            ]
        if message.rules != self._rules_id:
            conflict = Conflict("the model was just replaced by one with other inputs: send the request again")
            return Batch(message.rows, [], dict.fromkeys(range(len(message.rows)), conflict))
        try:
            arrays = self._decode_arrays(message, data)
        except ValueError as error:
            invalid = DecodeError(f"these bytes are not rows for the model: {error}")
            return Batch(message.rows, [], dict.fromkeys(range(len(message.rows)), invalid))
        indices = range(sum(message.rows))
        batch = Batch(message.rows, [(Group(indices, arrays, {}), indices)], {})
        if not signature.merged and len(batch.rows) > 1:
            batch.groups[:] = [merging.slice_group(*batch.groups[0], first, last) for first, last in batch.spans()]
        return batch

    def _decode_arrays(self, message: RowsRequest, data: memoryview) -> dict[str, Array]:
        """The values of each input. Raises ValueError."""
        count, offset = sum(message.rows), 0
        arrays: dict[str, Array] = {}
        for (name, dtype, shape), size in zip(self._specs, message.sizes, strict=True):
            # Copy, because the data is not aligned, and its buffer is reused.
            array = np.frombuffer(data[offset : offset + size], dtype).copy()
            arrays[name] = array.reshape(count, *shape)
            offset += size
        return arrays

    def _run_json(self, model: Model, batch: Batch) -> bytes:
        """A line of JSON for each row of the requests without an error."""
        values: list[object] = [None] * sum(batch.rows)
        sizes = [0] * len(batch.rows)
        for group, indices in self._chunks(model, batch):
            for index, result in zip(indices, _row_outputs(model, batch, group, indices), strict=True):
                if isinstance(result, Bad):
                    batch.fail_request(index, ModelFailed, result.error)
                else:
                    values[index] = result.output
            if len(indices) < len(values):  # a single group is in memory already
                self._check_size(batch, values, indices, sizes)
        try:
            return self._json.encode_lines([values[index] for index in batch.good_rows()] if batch.errors else values)
        except ENCODE_ERRORS:
            for index in batch.good_rows():
                try:
                    self._json.encode(values[index])
                except ENCODE_ERRORS as error:
                    batch.fail_request(index, ModelFailed, f"an output cannot be written as JSON: {error}")
            return self._json.encode_lines([values[index] for index in batch.good_rows()])

    def _check_size(self, batch: Batch, values: list[object], indices: Sequence[int], sizes: list[int]) -> None:
        """Fail requests whose responses become too large, and drop their outputs."""
        try:
            row_bytes = len(self._json.encode(values[indices[0]]))
        except ENCODE_ERRORS:  # reported when all rows are encoded
            return
        for index in indices:
            sizes[batch.request_of(index)] += row_bytes
        for request, size in enumerate(sizes):
            if size > RESPONSE_BYTES_MAX and request not in batch.errors:
                first = sum(batch.rows[:request])
                values[first : first + batch.rows[request]] = [None] * batch.rows[request]
                batch.errors[request] = TooLarge(
                    f"the response is larger than {RESPONSE_BYTES_MAX >> 20} MiB: {SIZE_HINT}"
                )

    def _run_tensors(self, model: Model, batch: Batch, may_split: bool) -> tuple[list[Output], list[bytes]]:
        """The outputs of the requests without an error."""
        try:
            columns = self._run_columns(model, batch)
        except ModelFailed:
            self._run_json(model, batch)  # finds the requests that caused it
            good = batch.good_rows()
            if not good:
                return [], []
            columns = self._run_columns(model, _select_rows(batch, good))
        else:
            if batch.errors:
                good = batch.good_rows()
                columns = [[column[index] for index in good] for column in columns]
        by_name = list(zip((spec.name for spec in model.signature.outputs), columns, strict=True))
        is_split = may_split and len(batch.rows) > 1 and any(map(tensors.depends_on_all_rows, columns))
        if is_split:
            by_name = [(name, column[first:last]) for first, last in batch.spans() for name, column in by_name]
        encoded = [tensors.encode_output(name, column) for name, column in by_name]
        return [output for output, _ in encoded], [content for _, content in encoded]

    def _run_columns(self, model: Model, batch: Batch) -> list[Array | list[Any]]:
        """Each output, split by row. Raises ModelFailed if the model rejects any row."""
        count = sum(batch.rows)
        if len(batch.groups) == 1 == count and not batch.errors:  # one row: no splitting or joining
            return model.tensors(batch.groups[0][0])
        joined: list[list[Any]] = [[None] * count for _ in model.signature.outputs]
        for group, indices in self._chunks(model, batch):
            columns = model.tensors(group)
            if len(indices) == len(joined[0]) and isinstance(indices, range):  # the usual case
                return columns
            for column, values in zip(joined, columns, strict=True):
                for index, value in zip(indices, values, strict=True):
                    column[index] = value
        return list(joined)

    def _chunks(self, model: Model, batch: Batch) -> Iterator[tuple[Group, Sequence[int]]]:
        """The groups, split where allowed into chunks that take about CHUNK_S each."""
        size = model.signature.batch or 1
        for group, indices in batch.groups:
            first = 0
            while first < len(indices):
                began_s = time.monotonic()
                if batch.errors and batch.request_of(indices[first]) in batch.errors:
                    first += 1
                    continue
                last = first + min(model.rows_max, -(-self._chunk_size.rows(CHUNK_S) // size) * size)
                if first == 0 and (last >= len(indices) or not merging.may_split(group, model.signature)):
                    last = len(indices)
                    yield group, indices
                else:
                    yield merging.slice_group(group, indices, first, last)
                last = min(last, len(indices))
                self._chunk_size.took(last - first, time.monotonic() - began_s)
                first = last


def _encode_resized(
    resized: Resized, signature: Signature, batch: Batch, *, as_tensors: bool
) -> tuple[list[Output], list[bytes]]:
    """The response to the only request of `batch`, or its error."""
    if resized.count > ROWS_MAX or len(batch.groups) > 1:
        batch.errors[0] = TooLarge(f"{resized}, which is more than a response can have: {SIZE_HINT}")
        return [], []
    if not as_tensors:
        return [], [msgspec.json.Encoder().encode_lines(json_rows(resized.columns))]
    names, columns = [spec.name for spec in signature.outputs], resized.columns
    if set(names) != set(columns):
        columns = dict.fromkeys(names, columns.get("", json_rows(columns)))
    encoded = [tensors.encode_output(name, columns[name]) for name in names]
    return [output for output, _ in encoded], [content for _, content in encoded]


def _row_outputs(model: Model, batch: Batch, group: Group, indices: Sequence[int]) -> Sequence[RowOutput | Bad]:
    try:
        return model.predict_group(group)
    except ModelFailed as error:  # one request may have most of the rows: retry each request alone
        each = list(merging.by_request(group, indices, list(map(batch.request_of, indices))))
        if len(each) == 1:
            batch.errors.setdefault(batch.request_of(indices[0]), ModelFailed(str(error)))  # no row is to blame
            return [Bad(str(error))] * len(indices)
    return [result for one in each for result in _row_outputs(model, batch, *one)]


def _warn_unbatched(model: Model, batch: Batch) -> None:
    """Warn callers whose rows ran one at a time, unlike in the model's own library."""
    note = batching_note(model.signature)
    for group, indices in batch.groups if note else ():
        if len(indices) > 1 and model.has_unbatched_rows(group):
            request = batch.request_of(indices[0])
            if note not in batch.notes.get(request, ""):
                batch.notes[request] = "; ".join(filter(None, (batch.notes.get(request), note)))


def _note_ignored(batch: Batch, note: str) -> None:
    for request in range(len(batch.rows)) if note else ():
        batch.notes[request] = "; ".join(filter(None, (batch.notes.get(request), note)))


def _select_rows(batch: Batch, good: Sequence[int]) -> Batch:
    """The batch with only these rows, renumbered."""
    renumbered = {index: i for i, index in enumerate(good)}
    groups: Groups = []
    for group, indices in batch.groups:
        kept = [i for i, index in enumerate(indices) if index in renumbered]
        rows = {name: array[kept] for name, array in group.rows.items()}
        if kept:
            groups.append((Group(range(len(kept)), rows, group.shared), [renumbered[indices[i]] for i in kept]))
    return Batch([len(good)], groups, {})

"""Serves online requests in the process that holds a model: read, run, encode.

A batch holds the requests of several clients, which may run together (batching/merging.py). A
response depends on its request alone: an error in one request fails no other. Bodies are read by
the readers of jobs, so the output for a file is the same here as in `idunno infer`.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from idunno.base.errors import (
    DeadlineExceeded,
    InvalidArgument,
    ModelFailed,
    RowsInteract,
    TooLarge,
    from_code,
    kind_of,
)
from idunno.inputs.tensors.feeds import Group
from idunno.ipc.activity import Activity
from idunno.ipc.chunk_size import ChunkSize
from idunno.ipc.control import FRAME_BYTES_MAX, Answer, Answered
from idunno.ipc.inference import (
    ROWS_MAX,
    BatchRequest,
    BatchResponse,
    BodyRequest,
    Output,
    Refusal,
    RowsRequest,
    StreamRequest,
    WebEvent,
    WebStep,
    decode_request,
    encode,
)
from idunno.ipc.packets import Bytes, Packets, close_all
from idunno.models import options, parameters
from idunno.models.batching import IF_INDEPENDENT, BatchPolicy, Mode
from idunno.runner import invocations
from idunno.runner.batching import merging
from idunno.runner.batching.batched_model import PASSES_NEEDED, BatchedModel
from idunno.runner.batching.joining import Part, join
from idunno.runner.batching.missing_values import missing_mask
from idunno.runner.batching.request_batch import SIZE_HINT, Batch
from idunno.runner.bodies import BodyReader
from idunno.runner.calls import CallServer
from idunno.runner.encoders.json import RESPONSE_BYTES_MAX, JsonEncoder
from idunno.runner.encoders.stages import StageEncoder
from idunno.runner.encoders.tensors import TensorEncoder
from idunno.runner.health.batches import BatchWatch
from idunno.runner.health.streaks import Streaks
from idunno.runner.interface.model import CallContext, Expired, Observer, Rejected, Resized, Results, Unit
from idunno.runner.interface.outputs import Columns
from idunno.runner.jobs.time_slicer import CHUNK_S
from idunno.runner.packed_rows import PackedRowReader

if TYPE_CHECKING:
    from idunno.runner.web.server import WebServer

Encoded = tuple[list[Output], list[bytes]]
AddOutputs = Callable[[Sequence[int], Columns], None]
"""Takes the positions of some rows, and their outputs."""
T = TypeVar("T")
_IN_PIECES: Final = (
    "the model's rows may affect each other, so its input cannot be sent in pieces: use `infer`, which gives it all "
    f"rows together, or, {IF_INDEPENDENT}"
)


class RequestHandler:
    """The model process's end of the channel that carries the gateway's batches."""

    def __init__(
        self,
        packets: Packets | WebServer,
        model: Callable[[], BatchedModel],
        activity: Activity,
        observer: Observer | None = None,
        streaks: Streaks | None = None,
    ) -> None:
        self._packets, self._activity = packets, activity
        self._run_batch = BatchRunner(model, activity.begin, observer).run
        # The model's timeout is for each step.
        self._calls = CallServer(model, self._run_batch, lambda: activity.begin(time.monotonic()))
        self._watch = BatchWatch(streaks or Streaks(lambda symptom: None), BatchRunner(model, activity.begin).run)
        self._calls.on_ending = self._watch.saw_call
        self.hurry = self._calls.hurry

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
        elif type(message) is WebStep:
            refusal = Refusal.of(0, InvalidArgument("this version of the model is not a web app"))
            response, data = BatchResponse(message.id, [], 0.0, [refusal], web=WebEvent()), ()
        else:
            response, data = self._run_batch(message, packet.data, began_s)
            self._watch.saw(message, packet.data, response, began_s)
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


class BatchRunner:
    """Runs one batch at a time. `heartbeat` and `observer` are those of a CallContext. `rows_max`:
    the limit for one body."""

    def __init__(
        self,
        model: Callable[[], BatchedModel],
        heartbeat: Callable[[float], None] | None = None,
        observer: Observer | None = None,
        rows_max: int = ROWS_MAX,
    ) -> None:
        self._model, self._heartbeat, self._observer = model, heartbeat, observer
        self._bodies, self._packed_rows = BodyReader(rows_max), PackedRowReader()
        self._verdicts, self._chunk_size = RequestVerdicts(), ChunkSize()
        self._explained_size = ChunkSize()  # rows with contributions take much longer

    def run(self, message: BatchRequest, data: memoryview, began_s: float) -> tuple[BatchResponse, Sequence[Bytes]]:
        """The response to a gateway's batch, and its data."""
        model = self._model()
        row_errors = isinstance(message, BodyRequest) and message.row_errors and len(message.sizes) == 1
        kind = message.kind if isinstance(message, BodyRequest) else ""
        try:
            chosen = options.decode(message.options)
            run = self._begin(
                model, kind, chosen, began_s + message.left_s, tensors=message.tensors, row_errors=row_errors
            )
        except InvalidArgument as error:
            count = len(message.rows if isinstance(message, RowsRequest) else message.sizes)
            return Batch([0] * count, [], dict.fromkeys(range(count), error)).response(message.id, began_s), ()
        signature, context = model.signature, run.context
        if isinstance(message, RowsRequest):
            batch = self._packed_rows.read(message, data, context)
        elif chosen.invocation:
            return invocations.serve(message, data, model, context, chosen)
        else:
            batch = self._bodies.read(kind.removesuffix(options.PIECE), message.sizes, data, model, context, chosen)
        outputs, parts = run.outputs(batch)
        parts += batch.blocks.values()
        self._verdicts.add(model.policy, run.context.policy, began_s)
        if chosen.offered and len(batch.errors) < len(batch.rows):
            note = parameters.ignored_note((one.name for one in signature.parameters), chosen.offered)
            for request in range(len(batch.rows)):
                batch.add_note(request, note)
        per_request = len(signature.outputs) + context.contributions * len(parameters.CONTRIBUTION_OUTPUTS)
        response = batch.response(message.id, began_s, outputs, apart=len(outputs) > per_request)
        if not batch.row_errors or batch.errors:
            return response, parts
        errors = msgspec.json.encode({row: one.error for row, one in batch.row_errors.items()})
        return msgspec.structs.replace(response, errors_size=len(errors)), [*parts, errors]

    def results(self, content: bytes, kind: str, chosen: options.Options, *, row_errors: bool) -> tuple[Results, str]:
        """The results of a file for a caller without a gateway, and a note. Raises IdunnoError."""
        model, began_s = self._model(), time.monotonic()
        run = self._begin(model, kind, chosen, math.inf, tensors=False, row_errors=row_errors)
        kind = kind.removesuffix(options.PIECE)
        batch = self._bodies.read(kind, [len(content)], memoryview(content), model, run.context, chosen)
        results = run.results(batch)
        self._verdicts.add(model.policy, run.context.policy, began_s)
        if batch.errors:
            raise batch.errors[0]
        return results, batch.notes.get(0, "")

    def _begin(
        self,
        model: BatchedModel,
        kind: str,
        chosen: options.Options,
        deadline_s: float,
        *,
        tensors: bool,
        row_errors: bool,
    ) -> _BatchRun:
        """A run with the caller's parameters. Raises InvalidArgument."""
        params, contributions = parameters.of_request(model.signature, chosen)
        context = CallContext(
            model.signature,
            self._verdicts.policy(model.policy),
            params,
            Unit.REQUEST,
            not tensors,
            deadline_s,
            self._heartbeat,
            self._observer,
            contributions=contributions,
            typed=chosen.typed and not tensors,
            row_errors=row_errors and not model.policy.whole,
        )
        size = self._explained_size if contributions else self._chunk_size
        is_piece = kind.endswith(options.PIECE) and not model.inner.is_library
        return _BatchRun(model, context, size, tensors=tensors, is_piece=is_piece)


def answer_example(model: BatchedModel, request: Answer) -> Answered:
    """As a request, but without an observer, which would sample the rows. Raises ModelFailed."""
    message = BodyRequest(0, request.kind, [len(request.rows)], tensors=False, left_s=request.left_s)
    response, parts = BatchRunner(lambda: model).run(message, memoryview(request.rows), time.monotonic())
    if response.refused and response.refused[0].code != TooLarge.code:
        raise ModelFailed(response.refused[0].text)
    outputs = b"".join(parts)
    return Answered(is_too_large=True) if response.refused or len(outputs) > FRAME_BYTES_MAX // 2 else Answered(outputs)


class RequestVerdicts:
    """What requests have shown about batching. It applies only to this process's requests."""

    def __init__(self) -> None:
        self._kept: tuple[BatchPolicy, BatchPolicy] | None = None  # the version's, and what became of it
        self._passes = 0.0

    def policy(self, stored: BatchPolicy) -> BatchPolicy:
        return self._kept[1] if self._kept and self._kept[0] is stored else stored

    def add(self, stored: BatchPolicy, found: BatchPolicy, began_s: float) -> None:
        """A request's few rows may pass by chance, so a pass is kept only after PASSES_NEEDED."""
        if found is self.policy(stored):
            return
        has_passed = found.mode is Mode.TOGETHER
        self._passes += max(1.0, time.monotonic() - began_s) if has_passed else 0
        if not has_passed or self._passes >= PASSES_NEEDED:
            self._kept = stored, found


class _BatchRun:
    """Runs the requests of one message. `context` has the policy that their rows have led to."""

    def __init__(
        self, model: BatchedModel, context: CallContext, size: ChunkSize, *, tensors: bool, is_piece: bool
    ) -> None:
        self._is_piece = is_piece
        self._model, self.context, self._chunk_size, self._tensors = model, context, size, tensors

    def outputs(self, batch: Batch) -> Encoded:
        """Those of the requests without an error. It adds errors and notes to the batch."""
        if self.context.row_errors:
            return self._good_rows(batch)
        return self._retrying(self._requests, batch)

    def results(self, batch: Batch) -> Results:
        """The results of a batch of one request, unless that gets an error. Raises Expired."""
        return self._retrying(self._results, batch)

    def _retrying(self, run: Callable[[Batch], T], batch: Batch) -> T:
        """If the rows show that they need one call, they run again, without their errors so far."""
        errors, row_errors = dict(batch.errors), dict(batch.row_errors)
        try:
            return run(batch)
        except RowsInteract:
            batch.errors.clear()
            batch.errors.update(errors)
            batch.row_errors.clear()
            batch.row_errors.update(row_errors)
            self.context = self.context.with_policy(self.context.policy.interacting("the output").in_one_call())
        return run(batch)

    def _requests(self, batch: Batch) -> Encoded:
        return self._each_request(batch) if self.context.policy.whole else self._all_requests(batch)

    def _results(self, batch: Batch) -> Results:
        parts: list[Part] = []
        try:
            self._run_all(batch, lambda positions, columns: parts.append((positions, Results(columns))))
        except Resized as resized:
            batch.rows[0], batch.notes[0] = resized.count + len(batch.row_errors), str(resized)
            return Results(resized.columns, batch.row_errors)
        return join(parts, errors=batch.row_errors)

    def _good_rows(self, batch: Batch) -> Encoded:
        """The outputs of the good rows of one request, which from then on counts only those."""
        if batch.rows[0] > 1:  # the search for bad rows may be long, and the caller must learn that in time
            halfway_s = (time.monotonic() + self.context.deadline_s) / 2
            self.context = msgspec.structs.replace(self.context, deadline_s=halfway_s)
        try:
            results = self.results(batch)
            batch.rows[0] -= len(results.errors)
            if batch.rows[0] and not batch.errors:
                encoder = self._encoder(batch)
                encoder.add(range(batch.rows[0]), results.columns)
                outputs, parts = encoder.finish()
                if not batch.errors and sum(map(len, parts)) <= RESPONSE_BYTES_MAX:
                    return outputs, parts
                # The encoder's error would count only the good rows. Smaller requests find the row.
                batch.errors[0] = TooLarge("the outputs are too large for a response, or cannot be written as JSON")
        except Expired as error:
            is_divisible = batch.rows[0] > 1
            batch.fail_all(TooLarge(f"{error}: {SIZE_HINT}") if is_divisible else DeadlineExceeded(str(error)))
        except ModelFailed as error:
            batch.fail_all(ModelFailed(str(error)).because(kind_of(error)))
        return [], []

    def _each_request(self, batch: Batch) -> Encoded:
        """Each is a batch of its own, since it may get any number of outputs."""
        outputs, parts, first = list[Output](), list[bytes](), 0
        for request, count in enumerate(list(batch.rows)):
            groups = [(group, [i - first for i in at]) for group, at in batch.groups if first <= at[0] < first + count]
            alone, first = Batch([count], list(groups), {}), first + count
            if request in batch.errors:
                continue
            some, data = self._all_requests(alone)
            batch.rows[request] = alone.rows[0]
            batch.add_note(request, alone.notes.get(0, ""))
            if alone.errors:
                batch.errors[request] = alone.errors[0]
            else:
                outputs, parts = outputs + some, parts + data
                batch.blocks.update((request, block) for block in alone.blocks.values())
        return outputs, parts

    def _encoder(self, batch: Batch) -> JsonEncoder | TensorEncoder:
        added = parameters.CONTRIBUTION_OUTPUTS if self.context.contributions else ()
        of_values = StageEncoder if self.context.typed else JsonEncoder
        return TensorEncoder(batch, self.context.signature.outputs, added) if self._tensors else of_values(batch)

    def _all_requests(self, batch: Batch) -> Encoded:
        encoder = self._encoder(batch)
        try:
            self._run_all(batch, encoder.add)
            return encoder.finish()
        except (DeadlineExceeded, ModelFailed) as error:  # the latest deadline has passed, or no row is to blame
            batch.fail_all(from_code(error.code, str(error)).because(kind_of(error)))
        except Resized as resized:  # only of a request that runs whole
            batch.rows[0], batch.notes[0] = resized.count, str(resized)
            if resized.count <= ROWS_MAX and len(batch.groups) == 1:
                return encoder.of_columns(resized.columns)
            batch.fail_all(TooLarge(f"{resized}, which is more than a response can have: {SIZE_HINT}"))
        return [], []

    def _run_all(self, batch: Batch, add: AddOutputs) -> None:
        for rows, positions in self._chunks(batch):
            self._run(rows, positions, batch, add)
        if not self.context.policy.merged:
            _warn_unbatched(batch, self.context.policy)

    def _run(self, rows: Group, positions: Sequence[int], batch: Batch, add: AddOutputs) -> None:
        """Run one chunk. Its outputs go to `add`, and its errors to the batch."""
        try:
            if self._is_piece and self.context.policy.whole:
                raise ModelFailed(_IN_PIECES)
            results = self._model.run(rows, self.context)
        except Expired as expired:
            self.context = self.context.with_policy(expired.policy)
            raise
        except ModelFailed as error:  # one request may have most of the rows: retry each request alone
            each = list(merging.by_request(rows, positions, list(map(batch.request_of, positions))))
            if len(each) == 1:
                batch.errors.setdefault(batch.request_of(positions[0]), ModelFailed(str(error)).because(kind_of(error)))
            for some, their_positions in each if len(each) > 1 else ():
                self._run(some, their_positions, batch, add)
            return
        self.context = self.context.with_policy(results.policy)
        if results.errors:
            for row, bad in sorted(results.errors.items()):
                if self.context.row_errors:
                    batch.row_errors[positions[row]] = bad
                else:
                    kind = bad.kind if isinstance(bad, Rejected) else ""
                    batch.fail_request(positions[row], ModelFailed, bad.error, kind)
            positions = [position for row, position in enumerate(positions) if row not in results.errors]
        if positions:
            add(positions, results.columns)

    def _chunks(self, batch: Batch) -> Iterator[tuple[Group, Sequence[int]]]:
        """The groups, split where allowed into chunks that take about CHUNK_S each."""
        size = self.context.policy.size or 1
        for group, positions in batch.groups:
            first = 0
            while first < len(positions):
                began_s, policy = time.monotonic(), self.context.policy
                if batch.errors and batch.request_of(positions[first]) in batch.errors:
                    first += 1
                    continue
                # A search for bad rows restarts in each chunk, and its caller sizes the request.
                rows = len(positions) if self.context.row_errors else self._chunk_size.rows(CHUNK_S)
                if self.context.contributions:
                    rows = self._model.inner.explainer.chunk_rows(rows)
                last = first + min(self._model.chunk_rows(policy), -(-rows // size) * size)
                if first == 0 and (last >= len(positions) or not merging.may_split(group, policy)):
                    last = len(positions)
                    yield group, positions
                else:
                    yield group.slice(first, last), positions[first:last]
                last = min(last, len(positions))
                self._chunk_size.took(last - first, time.monotonic() - began_s)
                first = last


def _warn_unbatched(batch: Batch, policy: BatchPolicy) -> None:
    """Warn callers whose rows ran one at a time, unlike in the model's own library."""
    for group, positions in batch.groups:
        if len(positions) > 1 and policy.note and (policy.mode is Mode.ALONE or missing_mask(group.rows).any()):
            batch.add_note(batch.request_of(positions[0]), policy.note)

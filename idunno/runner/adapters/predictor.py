"""Makes a Model of a Predictor (models/kinds/interface.py). Its flags are read once, at load."""

from __future__ import annotations

import dataclasses
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import deepcopy
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
import numpy as np

from idunno.base.errors import InvalidArgument, ModelFailed, kind_of
from idunno.inputs.common.rows import Array
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tensors.feeds import Group, origin_of
from idunno.models import parameters
from idunno.models.invocations import encode_error
from idunno.models.kinds.interface import ROW_WISE, Predictor, RowsRejected, Truncation
from idunno.models.openai import INVOCATIONS, PREDICT, STREAM, Call, Handler, Reply, Steps, finish
from idunno.models.signature import Signature
from idunno.runner.adapters.batches import (
    InvalidOutput,
    UnencodableOutput,
    WrongCount,
    batch_of,
    by_column,
    chunk_json,
    column_quoted_in,
    columns_of,
    is_permuted,
    items_of,
    row_labels,
)
from idunno.runner.adapters.built_in import extended
from idunno.runner.adapters.code_errors import reason
from idunno.runner.adapters.signature import with_declared
from idunno.runner.hints.board import TRAFFIC, Traffic
from idunno.runner.interface import stepwise
from idunno.runner.interface.contributions import Contributions
from idunno.runner.interface.model import ROWS_MAX, BatchRejected, CallContext, Model, OutputRejected, Results
from idunno.runner.interface.outputs import Columns

FILES_MAX: Final = 16
"""The limit of images or files in one batch. Their size is unknown."""
TABLE_ROWS_MAX: Final = 16_384
"""For a model of tables. With a quarter of this, XGBoost takes a third longer on two cores."""
COLLECTED_MAX: Final = 1_000_000
"""The limit of chunks collected into one response. An endless stream must not take all memory."""
_TABLE_FORMS: Final = ("array", "arrays", "frame", "values")


class PredictorModel(Model):
    def __init__(self, predictor: Predictor, folder: Path) -> None:
        predictor = extended(predictor)
        self.predictor, self._folder = predictor, folder
        self._restore = predictor.restore
        # A compiled model reads columns in place. A library gets a C-contiguous copy (batch_of).
        self.takes_any_strides = predictor.restore is not None
        self.checks_cells = predictor.independent == ROW_WISE
        self.is_table_code = predictor.form in _TABLE_FORMS and not (predictor.is_graph or predictor.independent)
        self.is_library = predictor.is_library
        self.explainer = predictor.explainer
        self.slots = predictor.slots
        self.web = predictor.web
        self._traffic = TRAFFIC if predictor.web is None else Traffic()  # an app counts its own requests
        self._predict: Callable[[Group, CallContext], Any] = self._call_function
        if predictor.stream_only:
            self._predict = self._collect_streams
        elif predictor.stepwise:
            self._predict = self._take_steps
        elif predictor.form == "frame":
            self._predict = self._call_with_frame
        if predictor.truncation is not None:
            self.truncation = Truncation(self._count_truncated, predictor.truncation.tokens_max)
        self._endpoints: dict[str, Callable[[Call, CallContext], Steps]] = {}
        if predictor.stepwise:
            self._endpoints[PREDICT] = partial(self._open_row, predictor.predict)
        if (stream := predictor.stream) is not None:
            self._endpoints[STREAM] = partial(self._open_row, stream) if predictor.stepwise else self._open_stream  # type: ignore[arg-type]
        self._endpoints[INVOCATIONS] = self._invoke

    def adopt(self, stored: Signature) -> Signature:
        return with_declared(stored, self.predictor)

    def rows_max(self, signature: Signature) -> int:
        if self.predictor.stepwise:
            return stepwise.task_rows(signature)
        rows = FILES_MAX if self.predictor.form in ("images", "bytes") else super().rows_max(signature)
        is_table = self.predictor.fast is not None or self._restore is not None or self.predictor.form == "frame"
        return TABLE_ROWS_MAX if is_table and rows == ROWS_MAX else rows

    # -- one call ----------------------------------------------------------------------------------

    def run(self, rows: Group, context: CallContext) -> Results:
        self._traffic.begun += 1
        try:
            return Results(self._columns(rows, context))
        except RowsRejected as error:
            raise BatchRejected(rows.count, str(error), rows=error.reasons).due_to(error) from error
        except UnencodableOutput as error:
            raise OutputRejected(rows.count, str(error)) from error
        finally:
            self._traffic.ended += 1

    def explain(self, error: BaseException, rows: Group, context: CallContext) -> str:
        specs, text = context.signature.inputs, reason(error, self._folder)
        column = column_quoted_in(str(error), specs, rows.arrays(specs))
        return f"column {column}: {text}" if column else text

    def contributions(self, rows: Group, context: CallContext) -> Contributions:
        of_batch, specs = self.explainer.of_batch, context.signature.inputs
        assert of_batch is not None, "the signature says so"
        names = (
            specs[0].columns if len(specs) == 1 else [name for spec in specs for name in spec.columns or [spec.name]]
        )
        return of_batch(self._batch(self._restored(rows, context), context), names=names)

    def _restored(self, rows: Group, context: CallContext) -> Group:
        if self._restore is None:
            return rows
        specs = context.signature.inputs
        return Group(rows.indices, dict(self._restore(specs, rows.arrays(specs), origin_of(rows.shared))), {})

    def _columns(self, rows: Group, context: CallContext) -> Columns:
        specs, fast, given = context.signature.inputs, self.predictor.fast, self._restored(rows, context)
        if fast is None or context.params or (result := fast(given.arrays(specs))) is None:
            result = self._predict(given, context)
        if not rows.rows:  # no input has a batch axis
            result = {name: [part] for name, part in result.items()} if isinstance(result, dict) else [result]
        try:
            return columns_of(result, rows.count, typed=context.typed)
        except WrongCount as error:
            if not context.policy.whole or not error.found:
                raise
            raise BatchRejected(rows.count, str(error), columns_of(result, error.found, typed=context.typed)) from None

    def _batch(self, rows: Group, context: CallContext) -> object:
        specs = context.signature.inputs
        return batch_of(self.predictor.form, specs, rows.arrays(specs))

    def _call_function(self, rows: Group, context: CallContext) -> Any:
        result = self.predictor.predict(self._batch(rows, context), **_keywords(context))
        return finish(result, context.checkpoint) if self.predictor.yields else result

    def _call_with_frame(self, rows: Group, context: CallContext) -> Any:
        """A sorted frame still has its input's index, and is put back in order. The result of a
        lookup has the keys as its index, which may look the same: but then a row that is run alone
        keeps its key."""
        result = self._call_function(rows, context)
        parts, frame = _parts(result), rows.rows.get(context.signature.inputs[0].name)
        given = frame.index if isinstance(frame, Frame) else None
        for name, part in parts.items() if rows.count > 1 else ():
            if (labels := row_labels(part, given)) is not None and is_permuted(labels, rows.count):
                row = _telling_row(labels, given)
                alone = _parts(self._call_function(rows.take([row]), context)).get(name)
                if np.array_equal(row_labels(alone, None if given is None else given[[row]]), [0]):  # type: ignore[arg-type]
                    parts[name] = part.iloc[np.argsort(labels)]
        return parts if isinstance(result, dict) else parts[None]

    def _take_steps(self, rows: Group, context: CallContext) -> object:
        """For an example and the checks. It holds the process meanwhile."""
        results = stepwise.Rows(self, [rows], context).run(context.checkpoint)
        if results.errors:
            raise InvalidOutput(results.errors[min(results.errors)].error)
        return results.columns[""]

    def _collect_streams(self, rows: Group, context: CallContext) -> list[object]:
        """The output of a stream is its strings joined, or else the list of its chunks."""
        outputs: list[object] = []
        for item in items_of(self.predictor.form, self._batch(rows, context)):
            found = []
            with self._stream(item, context) as chunks:
                for chunk in chunks:
                    found.append(chunk)
                    if len(found) > COLLECTED_MAX:
                        raise InvalidOutput(
                            f"stream yielded more than {COLLECTED_MAX:,} chunks: request it as a stream"
                        )
                    context.checkpoint()
            outputs.append("".join(found) if found and all(isinstance(chunk, str) for chunk in found) else found)
        return outputs

    # -- notes -------------------------------------------------------------------------------------

    def note(self, groups: Iterable[Group], context: CallContext) -> str:
        note, specs = self.predictor.note, context.signature.inputs
        notes: Iterable[str] = ()
        if self.truncation is not None:
            groups = list(groups)
            truncated = sum(self._count_truncated(rows, context) for rows in groups)
            return self.truncation.note(truncated, sum(rows.count for rows in groups))
        if (restore := self._restore) is not None:
            if restore.has_categories:
                notes = (restore.note(specs, rows.rows, origin_of(rows.shared), context.has_run) for rows in groups)
        elif note is not None and self.predictor.note_takes_columns:
            notes = (note(by_column(specs, rows.arrays(specs))) for rows in groups)
        elif note is not None:
            notes = (note(self._batch(rows, context)) for rows in groups)
        return next(filter(None, notes), "")

    def _count_truncated(self, rows: Group, context: CallContext) -> int:
        assert self.predictor.truncation is not None
        return self.predictor.truncation.count(self._batch(rows, context), **context.params)

    # -- responses that take steps -----------------------------------------------------------------

    def open(self, call: Call, context: CallContext) -> Steps:
        if (handler := self.predictor.handlers.get(call.endpoint)) is not None:
            return handler(call)
        return self._endpoints.get(call.endpoint, super().open)(call, context)

    def _open_row(self, handler: Handler, call: Call, context: CallContext) -> Steps:
        item = items_of(self.predictor.form, self._batch(call.row, context))[0]
        body = {name: value for name, value in context.params.items() if value is not None}
        return handler(dataclasses.replace(call, body=body, file=item if type(item) is bytes else b"", row=item))

    def _open_stream(self, call: Call, context: CallContext) -> Steps:
        try:
            with self._stream(items_of(self.predictor.form, self._batch(call.row, context))[0], context) as chunks:
                for chunk in chunks:
                    yield msgspec.Raw(chunk_json(chunk))
        except (Exception, SystemExit) as error:
            self.on_error(error)
            raise ModelFailed(f"the stream failed: {reason(error, self._folder)}") from error
        return Reply()

    @contextmanager
    def _stream(self, item: object, context: CallContext) -> Iterator[Iterator[Any]]:
        assert self.predictor.stream is not None
        chunks = self.predictor.stream(item, **_keywords(context))
        try:
            yield chunks
        finally:
            try:
                if isinstance(chunks, Generator):
                    chunks.close()
            except (Exception, SystemExit) as error:  # noqa: BLE001 - from a `finally`; no client waits for it
                traceback.print_exception(error)

    def _invoke(self, call: Call, context: CallContext) -> Steps:
        if self.predictor.invoke is None:
            return (yield from super().open(call, context))
        try:
            found = self.predictor.invoke(call.file, call.body["content_type"], _keywords(context))
        except (Exception, SystemExit) as error:
            self.on_error(error)
            why = reason(error, self._folder)
            raise encode_error(ModelFailed, 500, "INTERNAL_ERROR", why, kind_of(error)) from error
        if found.cause is not None:
            self.on_error(found.cause)
            why = reason(found.cause, self._folder)
            raise encode_error(ModelFailed, found.status, found.error_code, why, kind_of(found.cause))
        if found.status != 200:
            raise encode_error(InvalidArgument, found.status, found.error_code, found.text)
        declared = (parameter.name for parameter in context.signature.parameters)
        return Reply(found.text, parameters.ignored_note(declared, (*call.body["offered"], *found.parameters)))


def _keywords(context: CallContext) -> Mapping[str, Any]:
    """A copy, since code may modify a list or a dict that it gets."""
    return deepcopy(dict(context.params)) if context.params else {}


def _telling_row(labels: Array, given: Any) -> int:
    """A row whose label, when it runs alone, is neither a lookup's key nor that of a new index."""
    if given is None:
        return int(np.argmax(labels))
    return next(int(row) for row in np.flatnonzero(labels != np.arange(len(labels))) if given[row] != 0)


def _parts(result: Any) -> dict[Any, Any]:
    return dict(result) if isinstance(result, dict) else {None: result}

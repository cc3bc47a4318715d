# Loads a model by its kind, and serves a Predictor (models/kinds/interface.py). A loader may
# instead return a Model, the low-level interface, as ONNX's does.
#
# Rule 1: an exception in the model's code is reported in one line, with its location in the model's
#         files. It affects neither the process nor other rows.
# Rule 2: synthetic rows can check batch invariance only for numeric and text inputs. A call is
#         never interrupted: one that takes too long ends the process (watchdog.py).
# Rule 3: a new model is refused if it fails its example. Without one, it is refused if a bug in its
#         code fails all synthetic rows (code_errors.py).
from __future__ import annotations

import dataclasses
import io
import os
import re
import time
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import deepcopy
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded, IdunnoError, InvalidArgument, ModelFailed
from idunno.inputs.common.rows import Array, Bad, Chunk
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tensors.feeds import Group, feeds, origin_of
from idunno.models import model_toml
from idunno.models.invocations import encode_error
from idunno.models.kinds import entry_of, import_object, kind, settings_of
from idunno.models.kinds.interface import IMAGE_FORMS, Kind, Predictor, RowsRejected, Setup
from idunno.models.kinds.requirements import excluded_by_python
from idunno.models.openai import finish
from idunno.models.signature import IMAGE, JSON, UNTRIED, Signature, takes_frame, takes_raw
from idunno.runner.batching import invariance
from idunno.runner.batching.batched_model import ROWS_MAX, BatchedModel, metadata_files, rows_max
from idunno.runner.batching.watchdog import Watchdog
from idunno.runner.interface import outputs
from idunno.runner.interface.model import BatchRejected, Model, OutputRejected
from idunno.runner.interface.outputs import Column, Columns
from idunno.runner.interface.signature import validate_labels
from idunno.runner.predictor import code_errors, stepwise
from idunno.runner.predictor.batches import (
    InvalidOutput,
    UnencodableOutput,
    WrongCount,
    as_tensor,
    batch_of,
    by_column,
    chunk_json,
    column_quoted_in,
    columns_of,
    is_permuted,
    items_of,
    row_labels,
    spec_of,
)
from idunno.runner.predictor.endpoints import with_endpoints
from idunno.runner.predictor.restoring import RestoringPredictor
from idunno.runner.predictor.signature import ANY_OUTPUT, signature_for, with_reading
from idunno.sandbox.child.confine import hint_for

FILES_MAX: Final = 16
"""The limit of images or files in one batch. Their size is unknown."""
UNCHECKED_ROWS_MAX: Final = 64
"""The limit of rows in one chunk while batching, and so their cost, is undecided."""
FAST_ROWS_MAX: Final = 16_384
"""For a compiled model. With a quarter of this, XGBoost takes a third longer on two cores."""
THREAD_VARIABLES: Final = ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "TF_NUM_INTRAOP_THREADS")
"""Libraries read these when they are imported. Without them each model would take all cores."""
HINTS: Final[dict[type, str]] = {
    ModuleNotFoundError: "name its package in requirements.txt in the model's folder, and deploy the folder",
    FileNotFoundError: "a model sees only its own files; put it into the model's folder, and deploy the folder",
}
_NATIVE_DETAILS: Final = re.compile(r"^\[\d\d:\d\d:\d\d\] \S+:\d+: |\nStack trace:\n.*", re.DOTALL)
"""XGBoost's time and C++ locations. With them, each attempt would fail in other words."""
COLLECTED_MAX: Final = 1_000_000
"""The limit of chunks collected into one response. An endless stream must not take all memory."""


def load(kind: Kind, setup: Setup) -> Model:
    """Raises ModelFailed, and InvalidArgument for an error in model.toml."""
    if setup.signature is None:
        setup = dataclasses.replace(setup, watchdog=Watchdog(model_toml.timeouts(setup.folder)).call)
    if not kind.runs_code:
        loaded = import_object(kind.load)(setup)
    else:
        with _running_code(setup.folder, setup.threads):
            loaded = import_object(kind.load)(setup)
            if getattr(loaded, "form", "") == "frame":
                import pandas  # noqa: F401 - a deploy fails without it, not the first row
    model = PredictorModel(kind.name, loaded, setup) if isinstance(loaded, Predictor) else loaded
    if setup.signature is None and (example := code_errors.example_of(setup.folder)) is not None:
        code_errors.try_example(model, example)
    return model


def import_libraries(kind: Kind, threads: int) -> None:
    """Import what every model of the kind needs, as far as it is installed. Raises ModelFailed."""
    if kind.libraries and kind.runs_code:  # the others' are imported when the process starts
        with _running_code(Path(os.devnull), threads):
            import_object(kind.load)
            for name in kind.libraries:
                if find_spec(name.partition(".")[0]) is not None:
                    import_module(name)


@contextmanager
def _running_code(folder: Path, threads: int) -> Iterator[None]:
    os.environ.update(dict.fromkeys(THREAD_VARIABLES, str(threads)))
    try:
        yield
    except IdunnoError:
        raise
    except (Exception, SystemExit) as error:
        traceback.print_exception(error)
        raise ModelFailed(f"the model cannot be loaded: {reason(error, folder)}") from error


def reason(error: BaseException, folder: Path) -> str:
    """An exception in a model's code, as a message for its deployer."""
    if isinstance(error, MemoryError):
        return "out of memory"
    if isinstance(error, InvalidOutput):
        return str(error)
    message = _NATIVE_DETAILS.sub("", str(error))
    text = f"{type(error).__name__}: {message}".removesuffix(": ").replace(f"{folder}/", "")
    frames = [(Path(frame.f_code.co_filename), line) for frame, line in traceback.walk_tb(error.__traceback__)]
    locations = [f" ({path.relative_to(folder)} line {line})" for path, line in frames if path.is_relative_to(folder)]
    excluded = excluded_by_python(folder) if isinstance(error, ModuleNotFoundError) else ""
    usual = code_errors.sandbox_hint(error) if code_errors.is_sandbox_refusal(error) else HINTS.get(type(error))
    hints = [*getattr(error, "__notes__", ()), *filter(None, [excluded or usual, hint_for(error)])]
    if ".dt accessor" in text:
        hints.append('CSV and JSON have no dates: name such columns in model.toml, as in dates = ["signup"]')
    return f"{text}{locations[-1] if locations else ''}{''.join(f': {hint}' for hint in hints)}"


class PredictorModel(BatchedModel):
    """Implements the Model protocol."""

    def __init__(self, kind: str, predictor: Predictor, setup: Setup) -> None:
        self._predictor, self._folder, self._watchdog = predictor, setup.folder, setup.watchdog
        self._restore = predictor.restore if isinstance(predictor, RestoringPredictor) else None
        self.handlers, self.truncation = predictor.handlers, predictor.truncation
        signature = setup.signature
        if signature is None:
            signature = self._with_merging(signature_for(kind, predictor, metadata_files(str(setup.folder))))
            signature = replace(signature, streams=predictor.stream is not None, task=predictor.task)
            signature = replace(signature, stepwise=predictor.stepwise, concurrency=predictor.concurrency)
            signature = replace(signature, source=predictor.source or setup.source)
            signature = with_endpoints(signature, predictor.handlers, setup.watchdog)
            may_try = setup.prove and not predictor.stream_only and not any(p.required for p in predictor.parameters)
            is_known = predictor.outputs and predictor.independent
            if may_try and not is_known and not takes_raw(signature):
                signature = self._check_synthetic(signature)
            elif signature.batched is None:
                signature = invariance.without_check(signature) if setup.prove else invariance.after_crash(signature)
            if may_try and takes_raw(signature) and predictor.try_empty:
                self._try_empty_row(signature)
            signature = validate_labels(signature)
        self.settle(signature)
        self._rows_max = FILES_MAX if predictor.form in (*IMAGE_FORMS, "bytes") else rows_max(signature)
        if predictor.fast is not None and self._rows_max == ROWS_MAX:
            self._rows_max = FAST_ROWS_MAX
        if predictor.stepwise:
            self._rows_max = stepwise.task_rows(signature)

    def settle(self, signature: Signature) -> None:
        """An earlier release may have stored the signature, without what the model declares."""
        predictor = self._predictor
        signature = replace(signature, stated_version=predictor.stated_version, mlflow_version=predictor.mlflow_version)
        signature = with_reading(signature, predictor)
        super().settle(replace(signature, parameters=tuple(predictor.parameters), has_all_parameters=True))

    def invoke(self, content: bytes, content_type: str) -> tuple[str, Sequence[str]]:
        """MLflow's response to a request to /invocations, and the names of its parameters. Raises
        InvalidArgument, ModelFailed, and what `before_call` raises."""
        if self._predictor.invoke is None:
            raise InvalidArgument("this version is not an MLflow model")
        if self.before_call is not None:
            self.before_call()
        try:
            found = self._predictor.invoke(content, content_type, deepcopy(self.params))
        except (Exception, SystemExit) as error:
            raise ModelFailed(encode_error(500, "INTERNAL_ERROR", reason(error, self._folder))) from error
        if found.cause is not None:
            raise ModelFailed(encode_error(found.status, found.error_code, reason(found.cause, self._folder)))
        if found.status != 200:
            raise InvalidArgument(encode_error(found.status, found.error_code, found.text))
        return found.text, found.parameters

    @property
    def rows_max(self) -> int:
        return min(self._rows_max, UNCHECKED_ROWS_MAX) if self.signature.batched is None else self._rows_max

    def stream(self, group: Group) -> Generator[bytes, None, None]:
        form, stream = self._predictor.form, self._predictor.stream
        assert stream is not None, "the signature says that the model streams"
        try:
            chunks = stream(
                items_of(form, batch_of(form, self.signature.inputs, group.rows | group.shared))[0],
                **deepcopy(self.params),
            )
            try:
                for chunk in chunks:
                    yield chunk_json(chunk)
            finally:
                _close(chunks)
        except (Exception, SystemExit) as error:
            raise ModelFailed(f"the stream failed: {reason(error, self._folder)}") from error

    def stepwise_rows(self, groups: Iterable[Group]) -> stepwise.Rows:
        """These rows, with the present parameters."""
        form, inputs = self._predictor.form, self.signature.inputs
        rows = [row for one in groups for row in items_of(form, batch_of(form, inputs, one.rows | one.shared))]
        return stepwise.Rows(self._predictor, rows, self.params)

    def note(self, read: Callable[[], Chunk]) -> str:
        note, form, inputs = self._predictor.note, self._predictor.form, self.signature.inputs
        if self.truncation is not None:
            chunk = read()
            return self.truncation.note(self.count_truncated(chunk), len(chunk.ids))
        if (restore := self._restore) is not None:
            groups = feeds(read(), self.signature)[0] if restore.has_categories else []
            return next(filter(None, (restore.note(inputs, one.rows, origin_of(one.shared)) for one in groups)), "")
        if note is None:
            return ""
        batch = by_column if self._predictor.note_takes_columns else partial(batch_of, form)
        groups, _ = feeds(read(), self.signature)
        return next(filter(None, (note(batch(inputs, group.rows | group.shared)) for group in groups)), "")

    def count_truncated(self, chunk: Chunk) -> int:
        """Raises InvalidArgument."""
        assert self.truncation is not None
        form, inputs = self._predictor.form, self.signature.inputs
        batches = (batch_of(form, inputs, group.rows | group.shared) for group in feeds(chunk, self.signature)[0])
        return sum(self.truncation.count(batch, **self.params) for batch in batches)

    def free_memory(self) -> None:
        """A function manages its own memory."""

    def _with_merging(self, signature: Signature) -> Signature:
        why = self._predictor.independent
        if signature.batched is None and why:
            signature = replace(signature, batched=True, why=why)
        is_independent = bool(why) or self._predictor.is_graph or "batch" in signature.sources
        if signature.batched is False:
            return replace(signature, merged=False)
        return replace(signature, merged=is_independent, whole=not is_independent and self._predictor.form == "frame")

    def _call(self, rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> Columns:
        """Raises BatchRejected."""
        given = self._prepare_inputs(rows, shared, count)
        try:
            restore = self._restore
            result = self._predict(restore(self.signature.inputs, given, origin_of(shared)) if restore else given)
            if all(spec.batch_axis is None for spec in self.signature.inputs):
                result = {name: [part] for name, part in result.items()} if isinstance(result, dict) else [result]
            try:
                return columns_of(result, self.signature.batch or count)
            except WrongCount as error:
                if not self.signature.whole or not error.found:
                    raise
                wrong = BatchRejected(count, str(error), columns_of(result, error.found))
        except RowsRejected as error:
            raise BatchRejected(count, str(error), rows=error.reasons) from error
        except UnencodableOutput as error:
            raise OutputRejected(count, str(error)) from error
        except (Exception, SystemExit) as error:
            is_in_steps = self._predictor.stream_only or self._predictor.stepwise or self._predictor.yields
            if is_in_steps and isinstance(error, DeadlineExceeded):  # from `before_call`
                raise
            text = reason(error, self._folder)
            column = column_quoted_in(str(error), self.signature.inputs, given)
            raise BatchRejected(count, f"column {column}: {text}" if column else text) from error
        raise wrong

    def _predict(self, given: Mapping[str, Array]) -> Any:
        predictor = self._predictor
        if predictor.fast is not None and not self.params and (result := predictor.fast(given)) is not None:
            return result
        batch = batch_of(predictor.form, self.signature.inputs, given)
        if predictor.stream_only:
            return list(map(self._collect_stream, items_of(predictor.form, batch)))
        if predictor.stepwise:
            return self._run_steps(items_of(predictor.form, batch))
        result = self._call_predict(batch)
        result = finish(result, self.before_call) if predictor.yields else result
        return self._in_input_order(result, given) if predictor.form == "frame" else result

    def _call_predict(self, batch: object) -> Any:
        return (
            self._predictor.predict(batch, **deepcopy(self.params)) if self.params else self._predictor.predict(batch)
        )

    def _in_input_order(self, result: Any, given: Mapping[str, Array]) -> Any:
        """A sorted frame still has its input's index. The result of a lookup has the keys as its
        index, which may look the same: but then a row that is run alone keeps its key."""
        count, parts = len(next(iter(given.values()))), dict(_parts(result))
        for name, part in parts.items():
            if is_permuted(part, count) and (labels := row_labels(part)) is not None:
                row = invariance.take(given, [int(np.argmax(labels))])
                alone = dict(_parts(self._call_predict(batch_of("frame", self.signature.inputs, row)))).get(name)
                if np.array_equal(row_labels(alone), [0]):  # type: ignore[arg-type]
                    parts[name] = part.iloc[np.argsort(labels)]
        return parts if isinstance(result, dict) else parts[None]

    def _run_steps(self, rows: Sequence[object]) -> list[object]:
        """For an example, and the gateway of an earlier release. It holds the process meanwhile."""
        found = []
        for result in stepwise.Rows(self._predictor, rows, self.params).run(self.before_call or (lambda: None)):
            if isinstance(result, Bad):
                raise InvalidOutput(result.error)
            found.append(result.output)
        return found

    def _collect_stream(self, item: object) -> object:
        """The whole output of a stream: its strings joined, or else the list of its chunks."""
        assert self._predictor.stream is not None
        found, chunks = [], self._predictor.stream(item, **deepcopy(self.params))
        try:
            for chunk in chunks:
                found.append(chunk)
                if len(found) > COLLECTED_MAX:
                    raise InvalidOutput(f"stream yielded more than {COLLECTED_MAX:,} chunks: request it as a stream")
                if self.before_call is not None:
                    self.before_call()  # the timeout is for each chunk, and the request may have expired
        finally:
            _close(chunks)
        return "".join(found) if found and all(isinstance(chunk, str) for chunk in found) else found

    def _run(self, rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> list[Any]:
        return self._as_outputs(self._call(rows, shared, count), count)

    def _as_outputs(self, columns: Columns, count: int) -> list[Any]:
        names = [spec.name for spec in self.signature.outputs]
        if set(columns) == set(names):
            return [columns[name] for name in names]
        if len(names) > 1:
            found = ", ".join(columns) or "one output"
            raise BatchRejected(count, f"predict returned {found}, but the model's outputs are {', '.join(names)}")
        return [_by_row(columns)]

    def _columns(self, rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> Columns:
        return {name: self._labelled(column[:count]) for name, column in self._call(rows, shared, count).items()}

    def _labelled(self, column: Column) -> Column:
        if not self.signature.top_k:
            return column
        tensor = as_tensor(column)
        return outputs.top_labels(list(tensor), spec_of("", tensor, fixed=True), self.signature)

    def _check_synthetic(self, declared: Signature) -> Signature:
        """The signature after the check on synthetic rows, with the outputs that they produced."""
        self.signature = declared
        seen: Columns = {}
        failures: list[BatchRejected] = []

        def run(rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> list[Any]:
            try:
                with self._watchdog():
                    columns = self._call(rows, shared, count)
            except BatchRejected as error:
                failures.append(error)
                raise
            seen.update(columns)
            return [_by_row(columns)]

        checked = invariance.check_synthetic(replace(declared, outputs=(ANY_OUTPUT,)), run, (), time.perf_counter)
        if not seen:
            self._refuse_bugs(failures)
        if checked.why.startswith(UNTRIED) and any(spec.loose for spec in declared.inputs):
            checked = replace(checked, why="synthetic rows need a shape, and model.toml specifies none")
        fixed = all(None not in spec.row_shape for spec in declared.inputs)
        specs = tuple(spec_of(name or declared.outputs[0].name, column, fixed=fixed) for name, column in seen.items())
        return invariance.with_overrides(declared, replace(checked, outputs=specs or declared.outputs))

    def _try_empty_row(self, signature: Signature) -> None:
        """Look for bugs by passing an empty object, an empty file or a grey image."""
        self.signature, spec = signature, signature.inputs[0]
        row = {} if spec.type == JSON else _grey_image() if spec.meaning == IMAGE else b""
        failure = self._failure_with(row)
        if failure is None:
            return
        # The fields of a row may become attributes, as in `itertuples`. Then a row with that field
        # gets further.
        field = failure.__cause__.name if spec.type == JSON and isinstance(failure.__cause__, AttributeError) else None
        if field is None or str(self._failure_with({field: 0})) == str(failure):
            self._refuse_bugs([failure])

    def _failure_with(self, row: object) -> BatchRejected | None:
        rows: Any = np.fromiter([row], object, 1)
        if isinstance(row, dict) and takes_frame(self.signature):
            rows = Frame({name: np.array([cell]) for name, cell in row.items()}, 1)
        try:
            with self._watchdog():
                self._call({self.signature.inputs[0].name: rows}, {}, 1)
        except BatchRejected as error:
            return error
        return None

    def _refuse_bugs(self, failures: Sequence[BatchRejected]) -> None:
        """`failures`: the errors of all synthetic rows. Raises ModelFailed."""
        causes = [error.__cause__ for error in failures if error.__cause__ is not None]
        if not causes or code_errors.example_of(self._folder) is not None:
            return
        if stopped := next(filter(code_errors.is_sandbox_refusal, causes), None):
            raise ModelFailed(
                f"the sandbox stops it: {reason(stopped, self._folder)} (if real rows avoid that, name a file of them "
                "as `example` in model.toml)"
            ) from stopped
        bug = next((cause for cause in causes if code_errors.is_bug(cause, self.signature)), None)
        with self._watchdog():
            if bug is None and code_errors.ignores_input(causes[0], self._predictor.predict):
                bug = causes[0]
        if bug is not None:
            raise ModelFailed(f"its code has a bug: {reason(bug, self._folder)}") from bug


def _parts(result: Any) -> Iterable[tuple[Any, Any]]:
    return result.items() if isinstance(result, dict) else [(None, result)]


def _close(chunks: Iterator[Any]) -> None:
    """Run a generator's `finally` blocks. If they fail, no client waits for the error."""
    try:
        if isinstance(chunks, Generator):
            chunks.close()
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the model's own code
        traceback.print_exception(error)


def _grey_image() -> bytes:
    from PIL import Image

    file = io.BytesIO()
    Image.new("RGB", (224, 224), "grey").save(file, "PNG")
    return file.getvalue()


def _by_row(columns: Columns) -> Column:
    """The only output without a name, or an object for each row."""
    if "" in columns and len(columns) == 1:
        return columns[""]
    return [dict(zip(columns, parts, strict=True)) for parts in zip(*columns.values(), strict=True)]


def load_model(
    runtime: str,
    folder: str,
    threads: int,
    signature: Signature | None = None,
    *,
    prove: bool = True,
    on_mismatch: Callable[[], None] = lambda: None,
) -> Model:
    """`signature`: the stored one; None builds it. `prove`: check it with synthetic rows.

    Raises InvalidArgument for an unknown kind or an error in model.toml, and ModelFailed if the
    model cannot be loaded.
    """
    model_kind = kind(runtime)
    entry, api = entry_of(Path(folder), model_kind)
    settings, source = settings_of(Path(folder)) if model_kind.select is not None else ({}, "")
    setup = Setup(Path(folder), entry, api, threads, signature, prove, on_mismatch=on_mismatch)
    return load(model_kind, dataclasses.replace(setup, settings=settings, source=source))

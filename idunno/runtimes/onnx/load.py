# Runs ONNX models on the CPU with onnxruntime.
#
# Rule 1: a chunk is one run of the session. If its rows have different shapes (an input with
#         dynamic axes), each shape is one run.
# Rule 2: external data is read only inside the model's folder: onnxruntime enforces that.
from __future__ import annotations

import mmap
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from copy import copy
from functools import cached_property
from typing import Any, Final

import msgspec
import onnxruntime as ort

from idunno.base.errors import ModelFailed
from idunno.inputs.common.rows import Array, Bad, Chunk
from idunno.inputs.legacy import feeds as legacy_feeds
from idunno.inputs.tensors.feeds import feeds
from idunno.models.kinds.interface import Setup
from idunno.models.signature import DESCRIPTION_CHARACTERS_MAX, TEXT, Signature, TensorSpec
from idunno.runner.batching import invariance
from idunno.runner.batching.batched_model import BatchedModel, metadata_files, rows_max
from idunno.runner.interface import outputs
from idunno.runner.interface.model import BatchRejected, RowOutput
from idunno.runner.interface.signature import TYPES, Argument, legacy_signature, signature_of, validate_labels
from idunno.runtimes.onnx import memory
from idunno.runtimes.onnx.categories import categories_known
from idunno.runtimes.onnx.errors import reason
from idunno.runtimes.onnx.files import description
from idunno.runtimes.onnx.session import open_session
from idunno.runtimes.onnx.warnings import InputWarnings

_QUIET_OPTIONS: Final = ort.RunOptions()
"""A failed run is reported by its exception. onnxruntime would also write it to stderr, and a batch
may be tried a thousand times (rejections.py)."""
_QUIET_OPTIONS.log_severity_level = 4


def load(setup: Setup) -> OnnxModel:
    model = OnnxModel(str(setup.folder), setup.threads, setup.signature, prove=setup.prove, watchdog=setup.watchdog)
    if task := setup.settings.get("task"):  # it was exported from a repository
        model.settle(msgspec.structs.replace(model.signature, task=task, source=setup.source))
    return model


class OnnxModel(BatchedModel):
    """A session on one model file. Implements the Model protocol.

    `signature`: stored by an earlier load of this version. Without one it is built here.
    """

    def __init__(
        self,
        folder: str,
        threads: int,
        signature: Signature | None = None,
        *,
        prove: bool = True,
        watchdog: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        self._folder, self._path, self._watchdog = folder, _model_file(folder), watchdog
        path = self._path
        name = os.path.basename(path)
        options = memory.session_options()
        options.intra_op_num_threads = threads
        options.log_severity_level = 3  # errors only: users need no warnings of the optimizer
        # Threads that spin after a run would take the cores from the other models of this machine.
        options.add_session_config_entry("session.intra_op.allow_spinning", "0")
        try:
            self._session = open_session(path, options)
        except Exception as error:
            raise ModelFailed(f"{name} cannot be loaded: {reason(error, folder)}") from error
        self._names = [output.name for output in self._session.get_outputs()]
        self._axes_to_measure: frozenset[str] = frozenset()
        if signature is None or signature.batched is None:
            takes = self._session.get_inputs()
            arguments = takes, self._session.get_outputs(), metadata_files(folder), _categories(path, takes)
            made, self._axes_to_measure = signature_of(*arguments)
            if signature is None:
                signature = (
                    self._check_synthetic(made, self._axes_to_measure) if prove else invariance.after_crash(made)
                )
                if signature.batched is False and made.batched is None:
                    other, measured = signature_of(*arguments, second_axis=True)
                    if other.inputs != made.inputs and (checked := self._check_synthetic(other, measured)).batched:
                        signature = checked
                if signature.batch > 1 and made.batched is None:
                    if _scales_together(path):
                        why = "dynamic quantization scales by the largest value of a batch, so rows would interact"
                        signature = msgspec.structs.replace(signature, batched=False, merged=False, why=why)
                    elif signature.batched is False:
                        one, _ = signature_of(*arguments, no_axis=True)
                        if not one.batch:
                            why = f"a call takes one row: {signature.why}"
                            signature = msgspec.structs.replace(one, batched=False, merged=False, why=why)
                signature = validate_labels(signature)
                with _map_file(path) as view:
                    text = description(view)[:DESCRIPTION_CHARACTERS_MAX]
                signature = msgspec.structs.replace(signature, description=text)
        self.settle(signature)
        self._rows_max = rows_max(signature)

    def predict(self, chunk: Chunk, rules: str) -> list[RowOutput | Bad]:
        first = not rules and legacy_feeds.fits(self.signature)
        groups, bad = (legacy_feeds.feeds if first else feeds)(chunk, self.signature)
        if not groups and (rows := legacy_signature(self.signature, len(bad))) is not None:
            model = copy(self)
            model.signature = rows
            return model.predict(chunk, rules)
        return self._predict_in_order(groups, bad, len(chunk.ids))

    def note(self, read: Callable[[], Chunk]) -> str:
        return self._notes.about(self.signature, read)

    @cached_property
    def _notes(self) -> InputWarnings:
        with _map_file(self._path) as view:
            return InputWarnings(view, self.signature)

    def free_memory(self) -> None:
        memory.free_unused()

    # -- running -----------------------------------------------------------------------------------

    def _columns(self, rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> outputs.Columns:
        results, specs = self._run(rows, shared, count), self.signature.outputs
        ran, names = self.signature.batch or count, self._names if len(specs) > 1 else [""]
        each = self._top_labels if self.signature.top_k else outputs.by_row
        return {name: each(one, spec, ran)[:count] for name, one, spec in zip(names, results, specs, strict=True)}

    def _top_labels(self, result: Any, spec: TensorSpec, rows: int) -> list[Any]:
        return outputs.top_labels(outputs.split_rows(result, spec, rows), spec, self.signature)

    def _run(
        self,
        rows: Mapping[str, Array],
        shared: Mapping[str, Array],
        count: int,
        options: ort.RunOptions = _QUIET_OPTIONS,
    ) -> list[Any]:
        """The outputs of a run, as onnxruntime gives them. Raises BatchRejected."""
        given = self._prepare_inputs(rows, shared, count)
        try:
            return self._session.run(self._names, given, options)  # type: ignore[no-any-return]
        except Exception as error:
            raise BatchRejected(count, reason(error, self._folder)) from error

    # -- whether rows may be batched ---------------------------------------------------------------

    def _check_synthetic(self, made: Signature, measured: frozenset[str]) -> Signature:
        """The signature after the check on synthetic rows. Raises InvalidArgument if model.toml
        contradicts the model."""
        self.signature = made  # for `_run`
        options = ort.RunOptions()
        options.log_severity_level = 4  # synthetic rows may fail
        # A session keeps nothing from run to run, so unlike code it can be stopped without harm.
        timer = threading.Timer(invariance.CHECK_S, setattr, (options, "terminate", True))

        def run(rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> list[Any]:
            try:
                with self._watchdog():
                    return self._run(rows, shared, count, options)
            except ModelFailed:
                if options.terminate:
                    raise invariance.OutOfTime from None
                raise

        timer.start()
        try:
            checked = invariance.check_synthetic(made, run, measured, time.perf_counter)
        finally:
            timer.cancel()
        return invariance.with_overrides(made, checked)


def _scales_together(path: str) -> bool:
    """Whether the model is quantized by the values of each batch (`quantize_dynamic`)."""
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return content.find(b"DynamicQuantizeLinear") >= 0


def _categories(path: str, inputs: Sequence[Argument]) -> Mapping[str, frozenset[str]]:
    """The known categories of each text input."""
    texts = [one.name for one in inputs if TYPES.get(one.type) == TEXT]
    if not texts:
        return {}
    with _map_file(path) as view:
        return categories_known(view, texts)


@contextmanager
def _map_file(path: str) -> Iterator[memoryview]:
    with (
        open(path, "rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
        memoryview(content) as view,
    ):
        yield view


def _model_file(folder: str) -> str:
    """The model in its folder: model.onnx, or otherwise the only .onnx file. Raises ModelFailed."""
    names = sorted(name for name in os.listdir(folder) if name.endswith(".onnx"))
    if "model.onnx" in names:
        names = ["model.onnx"]
    if len(names) != 1:
        found = f"has {len(names)} .onnx files" if names else "has no .onnx file"
        raise ModelFailed(f"the model's folder {found}: name the one to load model.onnx")
    return os.path.join(folder, names[0])

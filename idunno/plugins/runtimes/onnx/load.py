# Runs ONNX models with onnxruntime.
#
# Rule 1: a chunk is one run of the session. If its rows have different shapes (an input with
#         dynamic axes), each shape is one run. A long job divides it further (data_parallel.py).
# Rule 2: external data is read only inside the model's folder: onnxruntime enforces that.
from __future__ import annotations

import mmap
import os
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import onnxruntime as ort
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.inputs.tensors.feeds import Group
from idunno.models import model_toml
from idunno.models.batching import Mode, Reason
from idunno.models.kinds.interface import Setup
from idunno.models.signature import DESCRIPTION_CHARACTERS_MAX, TEXT, Signature
from idunno.plugins.runtimes.onnx import memory
from idunno.plugins.runtimes.onnx.categories import categories_known
from idunno.plugins.runtimes.onnx.data_parallel import DataParallel
from idunno.plugins.runtimes.onnx.errors import reason
from idunno.plugins.runtimes.onnx.files import description, map_file
from idunno.plugins.runtimes.onnx.lookups import find_lookups
from idunno.plugins.runtimes.onnx.session import open_session
from idunno.plugins.runtimes.onnx.warnings import InputWarnings
from idunno.runner.batching import synthetic
from idunno.runner.batching.invariance import Check
from idunno.runner.batching.one_call import call_raw, in_signature_order
from idunno.runner.interface.model import CallContext, Results, SelfDescribing, Unit
from idunno.runner.interface.signature import TYPES, Argument, metadata_files, signature_of, validate_labels


def load(setup: Setup) -> OnnxModel:
    path = _model_file(str(setup.folder))
    return OnnxModel(_open(path, setup.threads, to_gpu=setup.to_gpu), path, setup)


def _open(
    path: str, threads: int, *, plans_memory: bool = True, to_gpu: Callable[..., Any] | None = None
) -> ort.InferenceSession:
    """`plans_memory`: one block for each batch size, which only a few sizes can afford."""
    options = memory.session_options()
    options.intra_op_num_threads = threads
    options.enable_mem_pattern = plans_memory
    options.log_severity_level = 3  # errors only: users need no warnings of the optimizer
    # Threads that spin after a run would take the cores from the other models of this machine.
    options.add_session_config_entry("session.intra_op.allow_spinning", "0")
    try:
        session = open_session(path, options)
        if to_gpu is None:
            return session
        with map_file(path) as view:
            tables, lookups = find_lookups(view, (spec.name for spec in session.get_inputs()))
        return to_gpu(session, path, options, tables=tables, lookups=lookups)
    except Exception as error:
        folder, name = os.path.split(path)
        raise ModelFailed(f"{name} cannot be loaded: {reason(error, folder)}") from error


class OnnxModel(SelfDescribing):
    """A session on one model file."""

    def __init__(self, session: ort.InferenceSession, path: str, setup: Setup) -> None:
        self._session, self._path, self._setup = session, path, setup
        self._names = [output.name for output in session.get_outputs()]
        self._columns = self._names if len(self._names) > 1 else [""]
        self._options = ort.RunOptions()
        # A failed run is reported by its exception. onnxruntime would also write it to stderr, and
        # a batch may be tried a thousand times.
        self._options.log_severity_level = 4
        self._warnings: InputWarnings | None = None
        self._returns_tensors = all(output.type.startswith("tensor(") for output in session.get_outputs())
        weight_bytes = sum(file.stat().st_size for file in setup.folder.rglob("*") if file.is_file())
        threads = setup.threads if setup.to_gpu is None else 1  # the second session would be the CPU's
        self._parallel = DataParallel(session, partial(_open, path, 1, plans_memory=False), threads, weight_bytes)
        if setup.signature is None or not setup.signature.batching.is_decided:
            self.unknown_axes = self._declared()[1]

    def run(self, rows: Group, context: CallContext) -> Results:
        def run(session: ort.InferenceSession, some: Group) -> list[Any]:
            return list(session.run(self._names, some.arrays(context.signature.inputs), self._options))

        outputs = self._parallel.run(run, rows) if self._may_divide(context) else run(self._session, rows)
        return Results(dict(zip(self._columns, outputs, strict=True)))

    def _may_divide(self, context: CallContext) -> bool:
        """Whether these are independent rows of a job, on the first axis of each array."""
        policy = context.policy
        if context.unit is not Unit.CHUNK or policy.mode is not Mode.TOGETHER or policy.size:
            return False
        is_moved = any(spec.batch_axis for spec in context.signature.inputs)
        return self._returns_tensors and set(policy.axes) == {0} and not is_moved

    def explain(self, error: BaseException, rows: Group, context: CallContext) -> str:
        return reason(error, str(self._setup.folder))

    def note(self, groups: Iterable[Group], context: CallContext) -> str:
        if self._warnings is None:
            with map_file(self._path) as view:
                self._warnings = InputWarnings(view, context.signature)
        return self._warnings.about(context.signature, groups)

    def free_memory(self) -> None:
        self._parallel.free_memory()
        memory.free_unused()

    def adopt(self, stored: Signature) -> Signature:
        policy = stored.batching
        if policy.merged is None:
            stored = stored.with_batching(replace(policy, merged=policy.mode is not Mode.ALONE))
        if stored.image is not None and (options := self._setup.settings.get("image")):
            stated = model_toml.of_folder(self._setup.folder).image
            stored = replace(
                stored, picture=replace(stored.image, **{key: options[key] for key in options.keys() - stated})
            )
        task = self._setup.settings.get("task")  # it was exported from a repository
        return replace(stored, task=task, source=self._setup.source) if task else stored

    def describe(self) -> Signature:
        """Raises InvalidArgument if model.toml contradicts the model, or must settle a doubt."""
        declared, unknown_axes = self._declared()
        if unsure := declared.sources.get("missing"):
            raise InvalidArgument(
                f"{unsure}, so it is not known which stands for a missing string: name that in the model's .toml "
                'file, as in `missing = "nan"`, or write `missing = ""` if none does'
            )
        signature = self._checked(declared, unknown_axes) if self._setup.prove else synthetic.after_crash(declared)
        if not declared.batching.is_decided:
            signature = self._with_other_axes(signature, declared)
        with map_file(self._path) as view:
            return replace(validate_labels(signature), description=description(view)[:DESCRIPTION_CHARACTERS_MAX])

    def _with_other_axes(self, signature: Signature, declared: Signature) -> Signature:
        """If rows seem to interact, the first axis may not be the batch axis."""
        if signature.batching.mode is Mode.ALONE:
            other, unknown_axes = self._declared(second_axis=True)
            if other.inputs != declared.inputs and (checked := self._checked(other, unknown_axes)).batching.is_batched:
                signature = checked
        policy = signature.batching
        if policy.size > 1 and _scales_together(self._path):
            why = "dynamic quantization scales by the largest value of a batch, so rows would interact"
            return signature.with_batching(policy.decide(Mode.ALONE, Reason.OTHER, why))
        if policy.size > 1 and policy.mode is Mode.ALONE and not (one := self._declared(no_axis=True)[0]).batching.size:
            why = f"a call takes one row: {policy.explanation}"
            return one.with_batching(one.batching.decide(Mode.ALONE, Reason.OTHER, why))
        return signature

    def _declared(self, *, second_axis: bool = False, no_axis: bool = False) -> tuple[Signature, frozenset[str]]:
        inputs, outputs = self._session.get_inputs(), self._session.get_outputs()
        files, categories = metadata_files(self._setup.folder), _categories(self._path, inputs)
        return signature_of(inputs, outputs, files, categories, second_axis=second_axis, no_axis=no_axis)

    def _checked(self, declared: Signature, unknown_axes: frozenset[str]) -> Signature:
        """After the check on synthetic rows."""
        context, options = CallContext(declared, declared.batching), self._options
        # A session keeps nothing from run to run, so unlike code it can be stopped without harm.
        timer = threading.Timer(synthetic.CHECK_S, setattr, (options, "terminate", True))

        def run(rows: Group) -> list[Any]:
            try:
                with self._setup.watchdog():
                    return in_signature_order(call_raw(self, rows, context), declared.outputs, rows.count)
            except ModelFailed:
                if options.terminate:
                    raise synthetic.OutOfTime from None
                raise

        timer.start()
        try:
            policy = synthetic.check_synthetic(declared, Check(declared.outputs, run, time.perf_counter, unknown_axes))
        finally:
            timer.cancel()
            timer.join()
            options.terminate = False
        return synthetic.with_verdict(declared, policy)


def _scales_together(path: str) -> bool:
    """Whether the model is quantized by the values of each batch (`quantize_dynamic`)."""
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return content.find(b"DynamicQuantizeLinear") >= 0


def _categories(path: str, inputs: Sequence[Argument]) -> Mapping[str, frozenset[str]]:
    """The known categories of each text input."""
    texts = [one.name for one in inputs if TYPES.get(one.type) == TEXT]
    if not texts:
        return {}
    with map_file(path) as view:
        return categories_known(view, texts)


def _model_file(folder: str) -> str:
    """The model in its folder: model.onnx, or otherwise the only .onnx file. Raises ModelFailed."""
    names = sorted(name for name in os.listdir(folder) if name.endswith(".onnx"))
    if "model.onnx" in names:
        names = ["model.onnx"]
    if len(names) != 1:
        found = f"has {len(names)} .onnx files" if names else "has no .onnx file"
        raise ModelFailed(f"the model's folder {found}: name the one to load model.onnx")
    return os.path.join(folder, names[0])

# Runs ONNX models with onnxruntime.
#
# Rule 1: a chunk is one run of the session. If its rows have different shapes (an input with
#         dynamic axes), each shape is one run. A long job divides it further (data_parallel.py).
# Rule 2: external data is read only inside the model's folder: onnxruntime enforces that.
from __future__ import annotations

import mmap
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import onnxruntime as ort

from idunno.plugins.runtimes.interface import ModelFailed, Setup
from idunno.plugins.runtimes.interface.loading import CallContext, GraphModel, Group, Results
from idunno.plugins.runtimes.onnx import memory
from idunno.plugins.runtimes.onnx.categories import categories_known
from idunno.plugins.runtimes.onnx.data_parallel import DataParallel
from idunno.plugins.runtimes.onnx.errors import reason
from idunno.plugins.runtimes.onnx.files import description, map_file
from idunno.plugins.runtimes.onnx.lookups import find_lookups
from idunno.plugins.runtimes.onnx.session import open_session
from idunno.plugins.runtimes.onnx.warnings import InputWarnings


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


class OnnxModel(GraphModel):
    """A session on one model file."""

    def __init__(self, session: ort.InferenceSession, path: str, setup: Setup) -> None:
        self._session, self._path = session, path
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
        super().__init__(setup, session.get_inputs(), session.get_outputs())

    def run(self, rows: Group, context: CallContext) -> Results:
        def run(session: ort.InferenceSession, some: Group) -> list[Any]:
            return list(session.run(self._names, some.arrays(context.signature.inputs), self._options))

        may_divide = self._returns_tensors and self.may_divide(context)
        outputs = self._parallel.run(run, rows) if may_divide else run(self._session, rows)
        return Results(dict(zip(self._columns, outputs, strict=True)))

    def explain(self, error: BaseException, rows: Group, context: CallContext) -> str:
        return reason(error, str(self.setup.folder))

    def note(self, groups: Iterable[Group], context: CallContext) -> str:
        if self._warnings is None:
            with map_file(self._path) as view:
                self._warnings = InputWarnings(view, context.signature)
        return self._warnings.about(context.signature, groups)

    def free_memory(self) -> None:
        self._parallel.free_memory()
        memory.free_unused()

    def categories(self, texts: Sequence[str]) -> Mapping[str, frozenset[str]]:
        with map_file(self._path) as view:
            return categories_known(view, texts)

    def description(self) -> str:
        with map_file(self._path) as view:
            return description(view)

    def scales_together(self) -> bool:
        with open(self._path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            return content.find(b"DynamicQuantizeLinear") >= 0

    def interrupt(self, is_wanted: bool) -> None:
        self._options.terminate = is_wanted


def _model_file(folder: str) -> str:
    """The model in its folder: model.onnx, or otherwise the only .onnx file. Raises ModelFailed."""
    names = sorted(name for name in os.listdir(folder) if name.endswith(".onnx"))
    if "model.onnx" in names:
        names = ["model.onnx"]
    if len(names) != 1:
        found = f"has {len(names)} .onnx files" if names else "has no .onnx file"
        raise ModelFailed(f"the model's folder {found}: name the one to load model.onnx")
    return os.path.join(folder, names[0])

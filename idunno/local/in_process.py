"""A model in this process, which reads and runs rows with the runner's own code."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Final

from msgspec.structs import replace

from idunno.local.messages import Load, Run, RunResult
from idunno.models import options
from idunno.models.batching import Reason
from idunno.runner.adapters.predictor import PredictorModel
from idunno.runner.encoders.blocks import output_columns
from idunno.runner.load import load_model
from idunno.runner.requests import BatchRunner

REENTRANT: Final = frozenset(("lightgbm", "catboost", "onnx"))
"""Threads may call these at once. So they may a compiled model, whose classes are all known."""


class InProcess:
    """Raises what `load_model` raises. `heartbeat`: as in a CallContext."""

    def __init__(self, load: Load, heartbeat: Callable[[float], None] | None = None) -> None:
        signature = load.signature
        if signature is not None and signature.batching.reason is not Reason.LOAD_CRASHED:
            signature = replace(signature, execution="")  # a worker without the kernel does not decide for this one
        model = load_model(load.kind, load.folder, load.threads, signature)
        predictor = model.inner.predictor if isinstance(model.inner, PredictorModel) else None
        self.signature = model.signature
        self.execution = (predictor.execution if predictor is not None else "") or model.signature.execution
        is_compiled = predictor is not None and predictor.fast is not None
        is_reentrant = is_compiled or load.kind in REENTRANT
        self.threads = load.threads if is_compiled else 1
        """How many calls to make at once. A library has its own threads, a compiled model none."""
        self._turn: AbstractContextManager[object] = nullcontext() if is_reentrant else threading.Lock()
        self._new_runner = partial(BatchRunner, lambda: model, heartbeat, rows_max=sys.maxsize)
        self._idle: list[BatchRunner] = []  # as many as there have been calls at once

    def run(self, content: bytes, request: Run) -> RunResult:
        """The results for the rows of a file. Raises InvalidArgument, ModelFailed, TooLarge."""
        chosen = options.decode(request.chosen)
        with self._turn:
            try:
                runner = self._idle.pop()
            except IndexError:
                runner = self._new_runner()
            try:
                results, note = runner.results(content, request.kind, chosen, row_errors=request.row_errors)
            finally:
                self._idle.append(runner)
        errors = {row: one.error for row, one in results.errors.items()}
        count = len(errors) + max(map(len, results.columns.values()), default=0)
        return RunResult(count, output_columns(results.columns), errors, note)

"""A model in this process, which serves requests with the runner's own code."""

from __future__ import annotations

import math
import sys
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import from_code
from idunno.ipc.inference import BodyRequest, Output
from idunno.models.batching import Reason
from idunno.models.signature import JSON, TEXT, Signature
from idunno.runner.adapters.predictor import PredictorModel
from idunno.runner.load import load_model
from idunno.runner.requests import BatchRunner
from idunno.scheduler.api.calls import OutputTensor, Prediction

REENTRANT: Final = frozenset(("lightgbm", "catboost", "onnx"))
"""Threads may call these at once. So they may a compiled model, whose classes are all known."""


class InProcess:
    """Raises what `load_model` raises. `heartbeat`: as in a CallContext."""

    def __init__(
        self,
        kind: str,
        folder: Path,
        threads: int,
        signature: Signature | None,
        heartbeat: Callable[[float], None] | None = None,
    ) -> None:
        if signature is not None and signature.batching.reason is not Reason.LOAD_CRASHED:
            signature = replace(signature, execution="")  # a worker without the kernel does not decide for this one
        model = load_model(kind, str(folder), threads, signature)
        predictor = model.inner.predictor if isinstance(model.inner, PredictorModel) else None
        self.signature = model.signature
        self.execution = (predictor.execution if predictor is not None else "") or model.signature.execution
        is_compiled = predictor is not None and predictor.fast is not None
        is_reentrant = is_compiled or kind in REENTRANT
        self.threads = threads if is_compiled else 1
        """How many calls to make at once. A library has its own threads, a compiled model none."""
        self._turn: AbstractContextManager[object] = nullcontext() if is_reentrant else threading.Lock()
        self._new_runner = partial(BatchRunner, lambda: model, heartbeat, rows_max=sys.maxsize)
        self._idle: list[BatchRunner] = []  # as many as there have been calls at once

    def run(self, content: bytes, kind: str, chosen: bytes, tensors: bool) -> tuple[Prediction, bytes]:
        """The response that a node would send. Raises the error that it would."""
        request = BodyRequest(0, kind, [len(content)], tensors, math.inf, options=chosen)
        with self._turn:
            try:
                runner = self._idle.pop()
            except IndexError:
                runner = self._new_runner()
            response, parts = runner.run(request, memoryview(content), time.monotonic())
            self._idle.append(runner)
        for refusal in response.refused:
            raise from_code(refusal.code, refusal.text)
        rows, heads = response.rows[0], list[OutputTensor]()
        if response.outputs:
            parts = [_as_sent(output, bytes(part)) for output, part in zip(response.outputs, parts, strict=True)]
            for output, part in zip(response.outputs, parts, strict=True):
                heads.append(OutputTensor(output.name, output.type, (rows, *output.shape), len(part)))
        return Prediction("", 0, rows, response.notes.get(0, ""), tensors=heads), b"".join(parts)


def _as_sent(output: Output, data: bytes) -> bytes:
    """The runner writes a JSON list for each row. Without their brackets they are one list."""
    if output.type not in (TEXT, JSON):
        return data
    return b"[%b]" % b",".join(filter(None, [line[1:-1] for line in data.split(b"\n")]))

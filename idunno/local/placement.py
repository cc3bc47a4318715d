"""Loads a model into this process if that leaves the process as it is, and else into a child."""

from __future__ import annotations

import os
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.features.secrets.runner import variables_of
from idunno.local.fetched import has_fetched
from idunno.local.forks import may_have_lost_threads
from idunno.local.in_child import InChild
from idunno.local.in_process import InProcess
from idunno.local.messages import Load
from idunno.models import kinds
from idunno.models.signature import Signature

ON_ONNXRUNTIME: Final = frozenset(("onnx", "encoder"))
NO_TELEMETRY: Final = "ORT_DISABLE_TELEMETRY"

type Placed = InProcess | InChild


def place(kind: str, folder: Path, signature: Signature | None) -> Placed:
    """Raises InvalidArgument, ModelFailed, DeadlineExceeded."""
    if kind in ON_ONNXRUNTIME and find_spec("onnxruntime") is None:
        raise ModelFailed(
            "it runs on onnxruntime, which is not installed, and on a Mac needs Apple silicon and macOS 14: "
            "deploy the model, and call it in the cluster"
        )
    if may_have_lost_threads() or has_fetched(folder) or not _fits_in_process(kind, folder):
        return InChild(kind, folder, _threads(), signature)
    if kind == "onnx" and "onnxruntime" not in sys.modules and NO_TELEMETRY not in os.environ:
        os.environ[NO_TELEMETRY] = "1"  # it is read at the import
        try:
            import_module("onnxruntime").disable_telemetry_events()
        finally:
            del os.environ[NO_TELEMETRY]
    return InProcess(Load(kind, str(folder), _threads(), signature))


def _fits_in_process(kind: str, folder: Path) -> bool:
    """Most loaders change the working directory, `sys.path`, `__main__` or the environment. Spark
    ML has regular expressions, which only a child's timeout can end."""
    if kind not in kinds.BUILT_IN or not kinds.kind(kind).fits_in_process(folder):
        return False
    return kind in kinds.WITHOUT_CODE or not variables_of(folder)


def _threads() -> int:
    """As many as the model's library would take. Engines set the variable for their executors."""
    given = os.environ.get("OMP_NUM_THREADS", "")
    if given.isdecimal() and int(given):
        return int(given)
    return os.process_cpu_count() or 1

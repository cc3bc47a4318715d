# The node cases of the onnx package: each is a model of one operator, with inputs and right
# outputs. The first release answered those whose inputs and outputs all begin with the same number
# of rows.
from __future__ import annotations

import importlib
import pkgutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import onnx.backend.test.case.node as package
import onnxruntime as ort

from idunno.base.errors import IdunnoError
from idunno.runner.interface.signature import TYPES
from idunno.runner.load import load_model
from tests.support.samples.onnx_graphs import answers


def cases(modules: Iterable[str] = ()) -> Iterator[Any]:
    """The cases of some modules, by default of all."""
    before = len(package._NodeTestCases)
    for name in modules or [module.name for module in pkgutil.iter_modules(package.__path__)]:
        importlib.import_module(f"{package.__name__}.{name}")
    yield from package._NodeTestCases[before if modules else 0 :]


def wanted(case: Any) -> list[Any] | None:
    """What the first release answered to each row; None if it refused the model or the rows."""
    inputs = case.data_sets[0][0]
    if not all(isinstance(value, np.ndarray | np.generic) for value in inputs):
        return None
    inputs = [np.asarray(value) for value in inputs]
    rows = {len(value) if value.ndim else 0 for value in inputs}
    if len(rows) != 1 or rows == {0}:
        return None
    try:
        options = ort.SessionOptions()
        options.log_severity_level = 4
        session = ort.InferenceSession(case.model.SerializeToString(), options, providers=["CPUExecutionProvider"])
        if any(one.type not in TYPES or not one.shape for one in session.get_inputs()):
            return None
        given = dict(zip([one.name for one in session.get_inputs()], inputs, strict=True))
        results, again = session.run(None, given), session.run(None, given)
    except Exception:  # noqa: BLE001 - onnxruntime lacks the operator, or a runtime for it
        return None
    listed = [_rows(result, *rows) for result in results]
    if msgspec.json.encode(listed) != msgspec.json.encode([_rows(result, *rows) for result in again]):
        return None  # random
    if any(part is None for part in listed):
        return None
    if len(listed) == 1:
        return listed[0]
    names = [output.name for output in session.get_outputs()]
    return [dict(zip(names, parts, strict=True)) for parts in zip(*listed, strict=True)]  # type: ignore[arg-type]


def _rows(result: Any, rows: int) -> list[Any] | None:
    if isinstance(result, np.ndarray):
        if result.ndim and len(result) == rows:
            return result.tolist()
        return [result.item()] if not result.ndim and rows == 1 else None
    if isinstance(result, list) and len(result) == rows:
        return [item.tolist() if isinstance(item, np.ndarray) else item for item in result]
    return None


def answered(case: Any) -> list[Any]:
    """What it answers now; an error as its text."""
    inputs = [np.asarray(value) for value in case.data_sets[0][0]]
    names = [value.name for value in case.model.graph.input]
    rows: Any = inputs[0]
    if len(inputs) > 1:
        rows = [
            {
                name: value[at].tolist() if value[at : at + 1].dtype != object else value[at]
                for name, value in zip(names, inputs, strict=True)
            }
            for at in range(len(inputs[0]))
        ]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "model.onnx").write_bytes(case.model.SerializeToString())
        try:
            return answers(load_model("onnx", folder, 1), rows)
        except IdunnoError as error:
            return [str(error)]


def lost(modules: Iterable[str] = ()) -> tuple[int, dict[str, tuple[Any, Any]]]:
    """How many cases the first release answered, and of those: (wanted, got) that differ now."""
    count, differ = 0, {}
    for case in cases(modules):
        right = wanted(case)
        if right is None:
            continue
        count += 1
        got = answered(case)
        if msgspec.json.encode(got) != msgspec.json.encode(right):
            differ[case.name] = right, got
    return count, differ

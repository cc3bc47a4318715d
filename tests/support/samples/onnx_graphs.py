# Small ONNX graphs and files.
from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import onnx
from onnx import TensorProto, helper

from idunno.inputs.common.rows import Chunk
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.model import Results, Unit
from idunno.runner.interface.outputs import json_rows
from idunno.runner.jobs.chunks import run_chunk
from idunno.runner.load import load_model

RULES = "2:"


def made(folder: Path, text: str) -> BatchedModel:
    folder.mkdir(exist_ok=True)
    model = onnx.parser.parse_model(f'<ir_version: 8, opset_import: ["" : 17]>\n{text}')
    (folder / "model.onnx").write_bytes(model.SerializeToString())
    return load_model("onnx", str(folder), 1)


def results_of(model: BatchedModel, rows: Any, rules: str = RULES) -> Results:
    """As a job's chunk."""
    chunk = rows if isinstance(rows, Chunk) else Chunk(list(range(len(rows))), rows)
    return run_chunk(model, chunk, rules, model.context(unit=Unit.CHUNK))


def answers(model: BatchedModel, rows: Any, rules: str = RULES) -> list[Any]:
    """Each row's output, or the text of its error."""
    results = results_of(model, rows, rules)
    found = json_rows(results.columns)
    for row, bad in sorted(results.errors.items()):
        found.insert(row, bad.error)
    return found


def encoder(folder: Path, **categories: Sequence[str]) -> BatchedModel:
    """A model with an input of text for each name, and for each a 1 at the place of its
    category."""
    nodes = []
    for at, (name, words) in enumerate(categories.items()):
        kind, more = ("OneHotEncoder", {"cats_strings": words, "zeros": 1})
        if at % 2:  # as scikit-learn's OrdinalEncoder is exported
            kind, more = "LabelEncoder", {"keys_strings": words, "values_int64s": list(range(len(words)))}
        nodes.append(helper.make_node("Identity", [name], [f"same {name}"]))
        nodes.append(helper.make_node(kind, [f"same {name}"], [f"{name}_code"], domain="ai.onnx.ml", **more))
    kinds = [TensorProto.FLOAT, TensorProto.INT64]
    graph = helper.make_graph(
        nodes,
        "encoder",
        [helper.make_tensor_value_info(name, TensorProto.STRING, ["N", 1]) for name in categories],
        [helper.make_tensor_value_info(f"{n}_code", kinds[at % 2], None) for at, n in enumerate(categories)],
    )
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 3)]
    model = helper.make_model(graph, opset_imports=opsets, ir_version=8)
    (folder / "model.onnx").write_bytes(model.SerializeToString())
    return load_model("onnx", str(folder), 1)

# Loads a model of transformers, exports it to ONNX, and checks the result. It runs in the sandbox.
#
# Rule 1: tracing records one path through the model's code, and may turn a shape into a constant.
#         So a graph is used only if it agrees with PyTorch on inputs of other shapes.
# Rule 2: PyTorch computes each row of these inputs alone. So a graph whose rows depend on their
#         neighbours or on padding is refused too.
# ruff: noqa: T201 - the user who deploys sees what a conversion prints
from __future__ import annotations

import logging
import shutil
import warnings
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np
import onnx
import onnxruntime as ort
import torch
import transformers

from idunno.plugins.runtimes.export.plans import WAY_OUT
from idunno.plugins.runtimes.interface import ModelFailed, listed

OPSET: Final = 18
TOLERANCE: Final = 1e-3
"""Relative to the largest value of a row, or to 1. Rounding stays ten times below this in deep
models, and a wrong mask or shape is far above it."""
LOCAL: Final = {"local_files_only": True, "trust_remote_code": False}
"""For each `from_pretrained`."""

transformers.logging.set_verbosity_error()  # reading SigLIP's config already warns, of ids that it never uses


class Case(NamedTuple):
    inputs: Mapping[str, Any]
    """A batch, as arrays."""
    expected: Sequence[Any]
    """PyTorch's output for each row, without the positions of padding."""


class MissingWeights(ModelFailed):
    def __init__(self, model_class: str, names: list[str]) -> None:
        super().__init__(
            f"its weights lack {listed(names)}, so {model_class} would give random outputs: deploy a model that was "
            "trained for this task"
        )
        self.names = names


def load_model(model_class: Any, folder: Path, config: Any, unused: str = "") -> Any:
    """`unused`: the name of a layer whose weights may be missing. Raises ModelFailed."""
    transformers.logging.disable_progress_bar()
    print("loading the weights")
    try:
        model, loading = model_class.from_pretrained(
            folder,
            config=config,
            dtype=torch.float32,
            attn_implementation="eager",
            weights_only=True,
            output_loading_info=True,
            **LOCAL,
        )
    except Exception as error:
        if type(error).__name__ == "UnpicklingError":  # PyTorch's message advises to run the file's code
            raise ModelFailed("its .bin file is damaged, or holds more than weights: save it as safetensors") from error
        raise ModelFailed(f"its weights cannot be loaded: {type(error).__name__}: {error}") from error
    if missing := sorted(name for name in loading["missing_keys"] if unused not in name.split(".")):
        raise MissingWeights(type(model).__name__, missing)
    return model.eval().requires_grad_(False)


class _Function(torch.nn.Module):  # type: ignore[misc]
    def __init__(self, model: Any, function: Callable[..., Any], names: Sequence[str]) -> None:
        super().__init__()
        self.model, self.function, self.names = model, function, names

    def forward(self, *inputs: Any) -> Any:
        return self.function(self.model, **dict(zip(self.names, inputs, strict=True)))


def export(
    model: Any,
    function: Callable[..., Any],
    example: Mapping[str, Any],
    axes: Mapping[str, Mapping[int, str]],
    path: Path,
) -> None:
    """Write the graph of `function(model, **example)`. `axes`: those of any length, for each input
    and then for the output."""
    print("tracing the model")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of all that a trace might get wrong, which `check` finds
        logging.getLogger("torch.onnx").setLevel(logging.ERROR)
        torch.onnx.export(
            _Function(model, function, list(example)).eval(),
            tuple(map(torch.from_numpy, example.values())),
            str(path),
            input_names=list(example),
            output_names=[name for name in axes if name not in example],
            dynamic_axes=axes,
            opset_version=OPSET,
            dynamo=False,  # the other exporter takes eight times as long
        )
    graph = onnx.load(path, load_external_data=False)
    _fold_lengths(graph)
    if any(other != path for other in path.parent.iterdir()):
        _join_weights(graph, path)
    path.write_bytes(graph.SerializeToString())


def _fold_lengths(model: onnx.ModelProto) -> None:
    """Replace each read of a fixed axis's length with a constant. onnxruntime then computes at load
    what depends only on those and on weights. By itself, it folds no shape with a batch axis."""
    made_by, shapes = {name: node for node in model.graph.node for name in node.output}, _shapes(model)
    for node in model.graph.node:
        match node.op_type, [made_by.get(name) for name in node.input]:
            case "Gather", [onnx.NodeProto(op_type="Shape") as shape, onnx.NodeProto(op_type="Constant") as index]:
                axes, at = shapes.get(shape.input[0]), onnx.numpy_helper.to_array(index.attribute[0].t)
                if axes and not shape.attribute and at.ndim == 0 and (length := axes[int(at)].dim_value) > 0:
                    value = onnx.numpy_helper.from_array(np.array(length, np.int64))
                    node.CopyFrom(onnx.helper.make_node("Constant", [], node.output, value=value))


def _shapes(model: onnx.ModelProto) -> dict[str, Any]:
    """The inferred axes of each tensor. Weights become inputs for this, so they are not copied."""
    weights = [onnx.helper.make_tensor_value_info(one.name, one.data_type, one.dims) for one in model.graph.initializer]
    graph = onnx.helper.make_graph(model.graph.node, "shapes", [*model.graph.input, *weights], [])
    bare = onnx.helper.make_model(graph, opset_imports=model.opset_import)
    graph = onnx.shape_inference.infer_shapes(bare, data_prop=True).graph
    return {one.name: one.type.tensor_type.shape.dim for one in (*graph.input, *graph.value_info)}


def _join_weights(graph: onnx.ModelProto, path: Path) -> None:
    """Above 2 GB, PyTorch writes a file for each tensor. A model may have only 1,000 files."""
    name = f"{path.name}.data"
    with open(path.with_name(name), "wb") as joined:
        for tensor in filter(onnx.external_data_helper.uses_external_data, graph.graph.initializer):
            own = path.with_name(onnx.external_data_helper.ExternalDataInfo(tensor).location)
            offset = joined.seek(-joined.tell() % 4096, 1)  # aligned, so that it can be mapped
            with open(own, "rb") as file:
                shutil.copyfileobj(file, joined)
            own.unlink()
            del tensor.external_data[:]
            for key, value in {"location": name, "offset": offset, "length": joined.tell() - offset}.items():
                tensor.external_data.add(key=key, value=str(value))


def check(path: Path, cases: Sequence[Case]) -> None:
    """Raises ModelFailed unless the graph gives the expected outputs."""
    options = ort.SessionOptions()
    options.intra_op_num_threads, options.log_severity_level = torch.get_num_threads(), 4
    session = ort.InferenceSession(str(path), options, providers=["CPUExecutionProvider"])
    largest = 0.0
    for case in cases:
        shape = list(next(iter(case.inputs.values())).shape)
        try:
            outputs = session.run(None, {one.name: case.inputs[one.name] for one in session.get_inputs()})[0]
        except Exception as error:
            why = str(error)[:200]
            raise ModelFailed(f"the exported model fails on inputs of shape {shape} ({why}): {WAY_OUT}") from error
        for output, expected in zip(outputs, case.expected, strict=True):
            difference = float(np.abs(output[: len(expected)] - expected).max())
            if not difference <= TOLERANCE * max(1.0, np.abs(expected).max()):  # also for NaN
                raise ModelFailed(
                    f"the exported model differs from PyTorch by {difference:.2g} on inputs of shape {shape}: {WAY_OUT}"
                )
            largest = max(largest, difference)
    print(f"checked against PyTorch on {len(cases)} other shapes: the largest difference is {largest:.0e}")

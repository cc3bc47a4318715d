# Loads exported PyTorch programs, and TorchScript.
#
# Rule 1: a program declares its inputs' types and shapes. A script declares only their names, so
#         they get the type of its weights unless model.toml specifies another.
from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import Any

import torch
from torch.utils import _pytree as pytree

from idunno.plugins.runtimes.common.files import members
from idunno.plugins.runtimes.interface import ModelFailed, Predictor, Setup, TensorSpec
from idunno.plugins.runtimes.pytorch.find import SCRIPT, operator_packages


def load(setup: Setup) -> Predictor:
    torch.set_num_threads(setup.threads)
    for name in operator_packages(setup.entry):
        import_module(name)
    if members(setup.entry, SCRIPT):
        # A stored model may require any torch, and 2.16 has this function only in a private module.
        scripts = torch.jit if hasattr(torch.jit, "load") else import_module("torch.jit._serialization")
        return of_script(scripts.load(setup.entry, map_location="cpu").eval(), setup.api or "forward")
    if setup.api:
        raise ModelFailed("an exported program has one entry point: omit --api")
    with open(setup.entry, "rb") as file:  # by its name it would have to end in .pt2
        return _of_program(torch.export.load(file))


def _of_program(program: Any) -> Predictor:
    examples = {node.name: node.meta.get("val") for node in program.graph.nodes if node.op == "placeholder"}
    given = [one.arg for one in program.graph_signature.input_specs if one.kind.name == "USER_INPUT"]
    tensors = [one.name for one in given if isinstance(examples.get(one.name), torch.Tensor)]
    module = program.module()

    def call(values: Sequence[Any]) -> Any:
        rest = iter(values)  # other arguments keep the values that they were exported with
        leaves = [next(rest) if one.name in tensors else one.value for one in given]
        arguments, named = pytree.tree_unflatten(leaves, program.call_spec.in_spec)
        return module(*arguments, **named)

    return _predictor(
        call, [_spec(name, examples[name]) for name in tensors], [examples[name].dtype for name in tensors]
    )


def _spec(name: str, example: Any) -> TensorSpec:
    shape = tuple(n if isinstance(n, int) else None for n in example.shape)
    return TensorSpec(name, _type(example.dtype), shape, 0 if len(shape) > 1 or shape == (None,) else None)


def _type(dtype: Any) -> str:
    return str(dtype).removeprefix("torch.").replace("bfloat16", "float32")  # numpy has none


def of_script(script: Any, name: str) -> Predictor:
    method = getattr(script, name)
    needed = [one for one in method.schema.arguments[1:] if not one.has_default_value()]
    if other := next((one for one in needed if str(one.type) != "Tensor"), None):
        raise ModelFailed(f"{name} takes {other.name}: {other.type}, and only tensors are given: write a model.py")
    dtype = next((weight.dtype for weight in script.parameters()), torch.float32)
    specs = [TensorSpec(one.name, _type(dtype), (None, None), 0, loose=True) for one in needed]
    return _predictor(lambda values: method(*values), specs, [dtype] * len(specs))


def _predictor(call: Callable[[Sequence[Any]], Any], specs: Sequence[TensorSpec], dtypes: Sequence[Any]) -> Predictor:
    def predict(batch: Mapping[str, Any]) -> Any:
        tensors = map(torch.from_numpy, batch.values())  # in the order of the inputs
        with torch.inference_mode():
            result = call(
                [one.to(to) if to is torch.bfloat16 else one for one, to in zip(tensors, dtypes, strict=True)]
            )
        # A list of tensors is several outputs. Those of detectors have an object for each row.
        if isinstance(result, list | tuple) and not hasattr(result, "_fields") and all(map(torch.is_tensor, result)):
            return tuple(result) if len(result) > 1 else result[0]
        return result

    return Predictor(predict, "arrays", specs, is_graph=True)

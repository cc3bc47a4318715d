"""A net for bench/online/gateway.py: ResNet-18 at half its width, with random weights."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

SHAPE = (3, 224, 224)
CLASSES = 1000


def save_net(path: Path) -> Path:
    rng, nodes, weights = np.random.default_rng(0), [], []

    def weight(values: np.ndarray) -> str:
        weights.append(numpy_helper.from_array(np.asarray(values, np.float32), f"w{len(weights)}"))
        return weights[-1].name

    def node(kind: str, *inputs: str, **attributes: object) -> str:
        nodes.append(helper.make_node(kind, inputs, [f"n{len(nodes)}"], **attributes))
        return nodes[-1].output[0]

    def convolution(x: str, before: int, after: int, size: int, stride: int) -> str:
        kernel = rng.standard_normal((after, before, size, size)) * (2 / (before * size * size)) ** 0.5
        bias = rng.standard_normal(after) / 100
        return node("Conv", x, weight(kernel), weight(bias), strides=[stride] * 2, pads=[size // 2] * 4)

    x = node("MaxPool", node("Relu", convolution("x", 3, 32, 7, 2)), kernel_shape=[3, 3], strides=[2, 2], pads=[1] * 4)
    before = 32
    for after in (32, 32, 64, 64, 128, 128, 256, 256):
        stride = after // before
        long = convolution(node("Relu", convolution(x, before, after, 3, stride)), after, after, 3, 1)
        short = x if stride == 1 else convolution(x, before, after, 1, stride)
        x, before = node("Mul", node("Relu", node("Add", long, short)), weight(np.array(0.7))), after
    flat = node("Flatten", node("GlobalAveragePool", x))
    logits = node("MatMul", flat, weight(rng.standard_normal((before, CLASSES)) / 20))
    inputs = [helper.make_tensor_value_info("x", TensorProto.FLOAT, ["N", *SHAPE])]
    outputs = [helper.make_tensor_value_info(logits, TensorProto.FLOAT, ["N", CLASSES])]
    graph = helper.make_graph(nodes, "net", inputs, outputs, weights)
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8), path)
    return path

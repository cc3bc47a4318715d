# The graph of a model of the BERT family, written from its weights.
#
# Rule 1: a missing weight is an error. transformers would make up a random one.
# Rule 2: int8 weights have a scale for each column, and use 7 bits: without VNNI, x86 CPUs saturate
#         sums of full bytes, so workers would give different outputs.
# Rule 3: the graph for a GPU has plain products. WebGPU would leave FusedMatMul, and Attention with
#         a mask, to the CPU: nearly all the work.
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

import numpy as np

from idunno.plugins.runtimes.encoder.graph import FLOAT, INT32, INT64, Graph
from idunno.plugins.runtimes.encoder.settings import Bert
from idunno.plugins.runtimes.encoder.transformer import COUNTS_FROM_PAD
from idunno.plugins.runtimes.encoder.weights import Stored
from idunno.plugins.runtimes.interface import ModelFailed

INPUTS: Final = ("input_ids", "attention_mask", "token_type_ids")
INT8_MAX: Final = 63
_GELU_DEPTH: Final = 0.17
"""No activation goes further below 0."""
_DISTANCE_MAX: Final = 128
"""MPNet gives all tokens that are further apart the same bias."""


class _Names(NamedTuple):
    """Those of the weights of a layer."""

    layer: str = "encoder.layer"
    attention: tuple[str, ...] = ("attention.self.query", "attention.self.key", "attention.self.value")
    after_attention: tuple[str, str] = ("attention.output.dense", "attention.output.LayerNorm")
    inner: str = "intermediate.dense"
    after_inner: tuple[str, str] = ("output.dense", "output.LayerNorm")


_NAMES: Final = {
    "distilbert": _Names(
        "transformer.layer",
        ("attention.q_lin", "attention.k_lin", "attention.v_lin"),
        ("attention.out_lin", "sa_layer_norm"),
        "ffn.lin1",
        ("ffn.lin2", "output_layer_norm"),
    ),
    "mpnet": _Names(
        attention=("attention.attn.q", "attention.attn.k", "attention.attn.v"),
        after_attention=("attention.attn.o", "attention.LayerNorm"),
    ),
}
_CLASSIFIERS: Final = {
    "bert": ("pooler.dense", "Tanh", "classifier"),
    "distilbert": ("pre_classifier", "Relu", "classifier"),
    "electra": ("classifier.dense", "com.microsoft.Gelu", "classifier.out_proj"),
}
_ROBERTA_CLASSIFIER: Final = ("classifier.dense", "Tanh", "classifier.out_proj")


def write(bert: Bert, tensors: Mapping[str, Stored], head: str, *, is_int8: bool, on_gpu: bool = False) -> bytes:
    """An ONNX model. `head`: a value of HEADS. Raises ModelFailed."""
    if is_int8 and on_gpu:
        raise ModelFailed("int8 would run on the CPU: omit `--quantize`, or deploy it with `--device cpu`")
    writer = _Writer(bert, {_current_name(name): tensor for name, tensor in tensors.items()}, is_int8, on_gpu)
    graph, output = writer.graph, writer.encoder()
    if head == "sequence":
        first, activation, last = _CLASSIFIERS.get(bert.model_type, _ROBERTA_CLASSIFIER)
        output = graph.op("Gather", output, np.int64(0), axis=1)
        output = writer.linear(graph.op(activation, writer.linear(output, first)), last)
    elif head == "token":
        output = writer.linear(output, "classifier")
    elif head == "span":
        output = writer.linear(output, "qa_outputs")
    return graph.model(INPUTS, output)


def _current_name(name: str) -> str:
    """Without the prefix that it has below a head, and without the names of TensorFlow's BERT."""
    name = re.sub(r"^(bert|distilbert|roberta|electra|mpnet)\.", "", name)
    return name.replace("LayerNorm.gamma", "LayerNorm.weight").replace("LayerNorm.beta", "LayerNorm.bias")


class _Writer:
    def __init__(self, bert: Bert, tensors: Mapping[str, Stored], is_int8: bool, on_gpu: bool) -> None:
        self.graph, self._bert, self._tensors, self._is_int8 = Graph(), bert, tensors, is_int8
        self._on_gpu = on_gpu
        self._op = self.graph.op

    def encoder(self) -> str:
        op, bert, names = self._op, self._bert, _NAMES.get(self._bert.model_type, _Names())
        hidden = self._embeddings()
        lengths = op("Cast", op("ReduceSum", "attention_mask", np.array([1]), keepdims=0), to=INT32)
        bias = self._position_bias() if bert.model_type == "mpnet" else ""
        if self._on_gpu:
            mask = op("Unsqueeze", op("Cast", "attention_mask", to=FLOAT), np.array([1, 2]))
            padding = op("Mul", op("Sub", mask, np.float32(1)), np.float32(1e30))
            bias = op("Add", padding, bias) if bias else padding
        for number in range(bert.num_hidden_layers):
            at = f"{names.layer}.{number}."
            heads = self._attention(hidden, [at + name for name in names.attention], lengths, bias)
            dense, norm = (at + name for name in names.after_attention)
            hidden = self._add_and_norm(self._product(heads, dense), hidden, dense, norm)
            inner = self._activate(self._product(hidden, at + names.inner), self._tensor(f"{at}{names.inner}.bias"))
            dense, norm = (at + name for name in names.after_inner)
            hidden = self._add_and_norm(self._product_by_token(inner, dense), hidden, dense, norm)
        return hidden

    def linear(self, values: str, name: str) -> str:
        """Always of floats: outside the layers, int8 would save nothing."""
        product = self._float_product(values, self._tensor(f"{name}.weight"))
        return self._op("Add", product, self._tensor(f"{name}.bias"))

    def _embeddings(self) -> str:
        op, rows, bert, one = self._op, self.graph.rows, self._bert, np.int64(1)
        if bert.model_type in COUNTS_FROM_PAD:
            pad = np.int64(bert.pad_token_id)
            is_counted = op("Mul", op("Cast", op("Not", op("Equal", "input_ids", pad)), to=INT64), "attention_mask")
            positions = op("Add", op("Mul", op("CumSum", is_counted, one), is_counted), pad)
        else:
            positions = op("CumSum", "attention_mask", one, exclusive=1)
        total = rows(self._tensor("embeddings.word_embeddings.weight"), "input_ids")
        if (types := self._tensors.get("embeddings.token_type_embeddings.weight")) is not None:
            total = op("Add", total, rows(types, "token_type_ids" if types.shape[0] > 1 else np.int64(0)))
        total = op("Add", total, rows(self._tensor("embeddings.position_embeddings.weight"), positions))
        total = op("LayerNormalization", total, *self._norm("embeddings.LayerNorm"), epsilon=bert.layer_norm_eps)
        return self.linear(total, "embeddings_project") if "embeddings_project.weight" in self._tensors else total

    def _attention(self, values: str, names: list[str], lengths: str, bias: str) -> str:
        """`names`: of the weights for queries, keys and values."""
        if self._on_gpu:
            return self._plain_attention(values, names, bias)
        op, heads = self._op, self._bert.num_attention_heads
        biases = np.concatenate([self._tensor(f"{name}.bias").read() for name in names])
        if self._is_int8:
            parts = [self._product(values, name) for name in names]
            return op("com.microsoft.MultiHeadAttention", *parts, biases, lengths, bias, num_heads=heads)
        weights = op("Transpose", op("Concat", *(self._tensor(f"{name}.weight") for name in names), axis=0))
        return op("com.microsoft.Attention", values, weights, biases, lengths, "", bias, num_heads=heads)

    def _plain_attention(self, hidden: str, names: list[str], bias: str) -> str:
        """`bias` also hides the padding."""
        op, heads = self._op, self._bert.num_attention_heads
        queries, keys, values = (
            op("Reshape", self.linear(hidden, name), np.array([0, 0, heads, -1])) for name in names
        )
        scale = np.float32((self._tensor(f"{names[0]}.bias").shape[0] / heads) ** -0.5)
        by_head = [0, 2, 1, 3]
        scores = op("MatMul", op("Transpose", queries, perm=by_head), op("Transpose", keys, perm=[0, 2, 3, 1]))
        weights = op("Softmax", op("Add", op("Mul", scores, scale), bias))
        mixed = op("MatMul", weights, op("Transpose", values, perm=by_head))
        return op("Reshape", op("Transpose", mixed, perm=by_head), np.array([0, 0, -1]))

    def _float_product(self, values: str, weight: Stored) -> str:
        if self._on_gpu:
            return self._op("MatMul", values, self._op("Transpose", weight))
        return self._op("com.microsoft.FusedMatMul", values, weight, transB=1)

    def _position_bias(self) -> str:
        """By head, and for each two tokens. Distances from 8 on share logarithmic buckets."""
        op, distances = self._op, np.arange(-_DISTANCE_MAX, _DISTANCE_MAX + 1)
        far = np.minimum(15, 8 + 2 * np.log2(np.maximum(abs(distances), 8) / 8)).astype(np.int64)
        buckets = np.where(abs(distances) < 8, abs(distances), far) + 16 * (distances > 0)
        biases = self._tensor("encoder.relative_attention_bias.weight").read()[buckets].T
        places = op("Range", np.int64(0), op("Gather", op("Shape", "input_ids"), np.int64(1)), np.int64(1))
        apart = op("Sub", op("Add", places, np.int64(_DISTANCE_MAX)), op("Unsqueeze", places, np.array([1])))
        return op("Gather", biases[None], op("Clip", apart, np.int64(0), np.int64(2 * _DISTANCE_MAX)), axis=2)

    def _product(self, values: str, name: str) -> str:
        weight = self._tensor(f"{name}.weight")
        if not self._is_int8:
            return self._float_product(values, weight)
        columns = weight.read().T
        scales = np.maximum(abs(columns).max(axis=0) / INT8_MAX, 1e-30, dtype=np.float32)
        return self._op(
            "com.microsoft.DynamicQuantizeMatMul", values, np.rint(columns / scales).astype(np.int8), scales
        )

    def _product_by_token(self, values: str, name: str) -> str:
        """A few tokens have outliers after the activation. With one int8 scale for a whole text,
        the others would lose their precision, and the error would be half as large again."""
        if not self._is_int8:
            return self._product(values, name)
        scales = self._op("Max", self._op("ReduceMax", values, axes=[-1]), np.float32(_GELU_DEPTH))
        return self._op("Mul", self._product(self._op("Div", values, scales), name), scales)

    def _activate(self, values: str, bias: Stored) -> str:
        if self._bert.hidden_act == "relu":
            return self._op("Relu", self._op("Add", values, bias))
        return self._op(
            "com.microsoft.BiasGelu" if self._bert.hidden_act == "gelu" else "com.microsoft.FastGelu", values, bias
        )

    def _add_and_norm(self, product: str, skipped: str, dense: str, norm: str) -> str:
        inputs = product, skipped, *self._norm(norm), self._tensor(f"{dense}.bias")
        return self._op("com.microsoft.SkipLayerNormalization", *inputs, epsilon=self._bert.layer_norm_eps)

    def _norm(self, name: str) -> tuple[Stored, Stored]:
        return self._tensor(f"{name}.weight"), self._tensor(f"{name}.bias")

    def _tensor(self, name: str) -> Stored:
        if name not in self._tensors:
            raise ModelFailed(f"the weights lack {name}: they are not those of the model that config.json describes")
        return self._tensors[name]

# The activations and poolings that follow the graph, by their names in configuration files.
from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import numpy as np

from idunno.plugins.runtimes.compiled.parts import softmax
from idunno.plugins.runtimes.encoder.settings import OWN_POOLING
from idunno.plugins.runtimes.interface.arrays import Array


def sigmoid(values: Array) -> Array:
    result: Array = np.exp(-np.logaddexp(0, -values))  # it never overflows
    return result


def normalize(vector: Array) -> Array:
    return vector / max(float(np.linalg.norm(vector)), 1e-12)


ACTIVATIONS: Final[dict[str, Callable[[Array], Array]]] = {
    "Identity": lambda values: values,
    "Tanh": np.tanh,
    "Sigmoid": sigmoid,
    "Softmax": softmax,
    "ReLU": lambda values: np.maximum(values, 0),
    "GELU": lambda values: values * (1 + np.vectorize(math.erf, [np.float32])(values / math.sqrt(2))) / 2,
}
POOLINGS: Final[dict[str, Callable[[Array, int], Array]]] = {
    "cls": lambda tokens, first: tokens[first],
    "max": lambda tokens, first: tokens[first:].max(axis=0),
    "mean": lambda tokens, first: tokens[first:].mean(axis=0),
    "mean_sqrt_len_tokens": lambda tokens, first: tokens[first:].sum(axis=0) / math.sqrt(len(tokens) - first),
    "weightedmean": lambda tokens, first: np.average(
        tokens[first:], 0, np.arange(first, len(tokens), dtype=np.float32) + 1
    ),
    "lasttoken": lambda tokens, first: tokens[-1],
    OWN_POOLING: lambda tokens, first: tokens[0],
}
"""Each takes the vectors of a text's tokens, and the position of the first one that counts."""

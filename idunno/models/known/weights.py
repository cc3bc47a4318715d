"""The names of files that hold a model. `--fetch` copies this into images, for Python 3.8."""

from __future__ import annotations

import re
from typing import Final

_NETWORKS: Final = "pth?|onnx|safetensors|gguf|h5|keras|ckpt|tflite|pb|pdiparams|weights|caffemodel"
_ANY_DATA: Final = "bin|pkl|joblib"
"""Formats of models, and of other data too."""

WEIGHTS: Final = re.compile(rf"\.({_NETWORKS})$|model[^/]*\.bin$")
"""The path of a neural network."""
WEIGHTS_URL: Final = re.compile(rf"\.({_NETWORKS}|{_ANY_DATA})(\?|$)")
"""A request for this is a download, and no call of an API."""
OF_A_VERSION: Final = re.compile(rf"\.({_NETWORKS}|joblib|html|js|css)$|model[^/]*\.pkl$")
"""A model or a page. A volume would hide its next version."""
LOADABLE: Final = (
    *(".skops", ".onnx", ".ort", ".pt", ".pt2", ".pth", ".torchscript", ".jit", ".ckpt", ".safetensors"),
    *(".keras", ".h5", ".hdf5", ".tflite", ".gguf", ".mar", ".bento", ".pmml", "saved_model.pb"),
)
"""A model whatever its content is. This and the next decide which files a version has, so a change
makes `apply` redeploy."""
OF_AN_APP: Final = re.compile(
    rf"(?i)[^*]*\w\.({_ANY_DATA}|pickle|sav|skops|onnx|pth?|h5|hdf5|keras|cbm|ubj|bst|tflite)"
)
"""A whole path that an app's code names as its model."""

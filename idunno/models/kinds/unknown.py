# Workarounds for a file that no kind recognises.
from __future__ import annotations

from pathlib import Path
from typing import Final

BY_CODE: Final = "put a model.py with load(folder) and predict(batch) beside it, and deploy the folder"
_WEIGHTS: Final = f"it holds weights but no model code: {BY_CODE}"
_HUGGING_FACE: Final = f"{_WEIGHTS}; or export it with `optimum-cli export onnx --model FOLDER OUTPUT`"
WORKAROUNDS: Final = {
    ".py": "a model's module is called model.py, and has a function predict(batch)",
    ".safetensors": _HUGGING_FACE,
    ".bin": _HUGGING_FACE,
    ".ckpt": _WEIGHTS,
    ".tflite": "export it with `python -m tf2onnx.convert --tflite FILE --output model.onnx`",
    ".cbm": "export it with model.save_model('model.onnx', format='onnx')",
    ".gguf": "language models in this format are not served yet",
    ".ipynb": "save the model in the notebook, and deploy that file",
    **dict.fromkeys((".zip", ".tar", ".gz", ".tgz"), "extract it, and deploy the folder"),
}
"""Advice for a file of no known kind, by its suffix."""


def refusal(path: Path) -> str:
    if not path.is_dir():
        how = WORKAROUNDS.get(path.suffix.lower(), f"use a format that `idunno docs models` lists, or {BY_CODE}")
        return f"{path} is not a model of a known kind: {how}"
    names = sorted(one.name for one in path.iterdir() if not one.name.startswith("."))
    for suffix, how in WORKAROUNDS.items():
        for name in names:
            if name.lower().endswith(suffix):
                return f"{path} has no model of a known kind, only {name}: {how}"
    return f"{path} has no model of a known kind: give a folder with a model.onnx or a model.py, or the model's file"

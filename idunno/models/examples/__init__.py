# Small bundled models. examples/manuals/train.py generates the two ONNX files.
from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument

PREFIX: Final = "example:"
FILES: Final = {"diabetes": "diabetes.onnx", "echo": "echo.py", "iris": "iris.onnx"}


def example_or_path(path: str | os.PathLike[str]) -> Path:
    """The file that "example:NAME" stands for; any other path as it is. Raises InvalidArgument."""
    if not (isinstance(path, str) and path.startswith(PREFIX)) or os.path.exists(path):
        return Path(path)
    name = path.removeprefix(PREFIX)
    if name not in FILES:
        raise InvalidArgument(f"unknown example {name[:80]!r}; available: {', '.join(FILES)}")
    return Path(__file__).with_name(FILES[name])

"""The packages that idunno's code needs in a model's process on another Python than the node's."""

from __future__ import annotations

from collections.abc import Iterable
from importlib.util import find_spec
from typing import Final

from idunno.models.requirements import NO_DEPS
from idunno.models.requirements.lines import name_of
from idunno.sandbox.child.packages import has_unusable_pyarrow, needs_old_pyarrow

PROTOCOL: Final = "msgspec>=0.19"
"""It is lent even to a model that has its own."""
NEEDED: Final = ("a2wsgi>=1.10.8", "numpy>=2.3.2", "packaging>=23", "pillow>=10.3", "python-calamine>=0.11")
PYARROW: Final = "pyarrow>=22"
ONNXRUNTIME: Final = 'onnxruntime>=1.24.1; python_version < "3.15"'
HEIC: Final = "pillow-heif>=0.18"


def is_onnx(path: str) -> bool:
    return path.lower().endswith((".onnx", ".ort"))


def lent_lines(pins: Iterable[str], *, may_run_onnx: bool) -> list[str]:
    """The requirements for what a model with these packages lacks."""
    lines = [*NEEDED, "typing-extensions"]
    lines += [ONNXRUNTIME] if may_run_onnx else []
    lines += [HEIC] if find_spec("pillow_heif") else []
    versions = {name_of(pin): pin.partition("==")[2] for pin in pins}
    lacking = [line for line in lines if name_of(line) not in versions]
    if "pyarrow" not in versions or has_unusable_pyarrow(versions):
        lacking.append(f"{PYARROW},<26" if needs_old_pyarrow(versions) else PYARROW)
    return [NO_DEPS, PROTOCOL, *lacking]

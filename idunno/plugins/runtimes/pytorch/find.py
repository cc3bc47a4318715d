# Recognises exported PyTorch programs, and TorchScript.
from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.common.files import first, members, only_of_format
from idunno.plugins.runtimes.interface import Found, InvalidArgument, Kind
from idunno.plugins.runtimes.interface.finding import BY_CODE, REQUIREMENTS, found_file, head, pinned

SUFFIXES: Final = (".pt2", ".pt", ".pth", ".torchscript", ".jit")
PROGRAM: Final = r"(.*/)?(models/[^/]+\.json|serialized_exported_program\.json)"
SCRIPT: Final = r"[^/]+/constants\.pkl"
CODE: Final = r"[^/]+/code/.*\.py"
TORCH_FOR_SCRIPTS: Final = "torch<2.16"
"""That release has removed `torch.jit.load`."""
OPERATOR_PACKAGES: Final = ("torchvision", "torchaudio")
"""Each registers its operators, in a namespace with its name, when it is imported."""
LARGE: Final = (
    "PyTorch from PyPI brings several GB for GPUs: give the nodes' pip an index of CPU builds, or install "
    "it on the nodes and give the model an empty requirements.txt"
)


def find(path: Path, api: str) -> Found | None:
    model = only_of_format(path, *SUFFIXES)
    if model is None:
        return None
    parts = members(model, f"{PROGRAM}|{SCRIPT}") if head(model, 2) == b"PK" else {}
    if not parts:
        raise InvalidArgument(
            f"{model} is what torch.save writes, without the model's code: save it with torch.export.save, or {BY_CODE}"
        )
    torch = TORCH_FOR_SCRIPTS if members(model, SCRIPT) else pinned("torch", torch_version(parts.values()))
    found = found_file(path, model, [torch, *operator_packages(model)], api)
    return (
        found if any(file.name == REQUIREMENTS for file in found.files) else replace(found, notes=[*found.notes, LARGE])
    )


def torch_version(parts: Iterable[bytes]) -> str:
    """The release that exported a program; "" for a script."""
    return first(rb'"torch_version": *"(.*?)"', b"".join(parts))


def operator_packages(model: Path) -> list[str]:
    """The packages whose operators the program or script calls."""
    code = b"".join(members(model, f"{PROGRAM}|{CODE}").values())
    return [name for name in OPERATOR_PACKAGES if f"ops.{name}.".encode() in code]


KIND: Final = Kind("pytorch", find, "idunno.plugins.runtimes.pytorch.load:load")

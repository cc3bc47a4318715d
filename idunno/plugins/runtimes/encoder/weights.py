# Finds the tensors in safetensors files, without reading their values.
from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec
import numpy as np

from idunno.plugins.runtimes.interface import ModelFailed
from idunno.plugins.runtimes.interface.arrays import Array

HEADER_BYTES_MAX: Final = 100_000_000
"""The format's own limit."""
_TYPES: Final = {"F32": "<f4", "F16": "<f2", "BF16": "<u2", "F64": "<f8"}


@dataclass(frozen=True, slots=True)
class Stored:
    """A tensor of floats in a file."""

    folder: Path
    file: str
    offset: int
    size: int
    type: str
    shape: tuple[int, ...]

    def read(self) -> Array:
        """As float32."""
        values = np.fromfile(self.folder / self.file, _TYPES[self.type], math.prod(self.shape), offset=self.offset)
        if self.type == "BF16":  # the upper half of a float32
            values = (values.astype(np.uint32) << 16).view(np.float32)
        return values.astype(np.float32, copy=False).reshape(self.shape)


class _Entry(msgspec.Struct):
    dtype: str
    shape: tuple[int, ...]
    data_offsets: tuple[int, int]


def tensors_in(folder: Path, files: Iterable[str]) -> dict[str, Stored]:
    """The tensors of floats, by name. Raises ModelFailed."""
    found: dict[str, Stored] = {}
    for file in files:
        try:
            found |= _tensors(folder, file)
        except (msgspec.MsgspecError, ValueError) as error:
            raise ModelFailed(f"{file} is not a complete safetensors file ({error}): download it again") from error
    return found


def _tensors(folder: Path, file: str) -> dict[str, Stored]:
    file_size, found = (folder / file).stat().st_size, {}
    with open(folder / file, "rb") as content:
        size = int.from_bytes(content.read(8), "little")
        if size > min(HEADER_BYTES_MAX, file_size):
            raise ValueError("it has no header")
        header = msgspec.json.decode(content.read(size), type=dict[str, msgspec.Raw])
    header.pop("__metadata__", None)
    for name, raw in header.items():
        entry = msgspec.json.decode(raw, type=_Entry)
        first, last = (8 + size + offset for offset in entry.data_offsets)
        if entry.dtype in _TYPES:
            if last > file_size or last - first != math.prod(entry.shape) * np.dtype(_TYPES[entry.dtype]).itemsize:
                raise ValueError(f"it lacks values of {name[:80]}")
            found[name] = Stored(folder, file, first, last - first, entry.dtype, entry.shape)
    return found

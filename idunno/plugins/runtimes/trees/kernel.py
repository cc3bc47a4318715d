"""Calls the C kernel. It releases the GIL for a batch, and threads may share a Kernel."""

from __future__ import annotations

import ctypes
import os
import struct
from functools import cache
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.interface.compiling import library
from idunno.plugins.runtimes.trees.layout import Layout

VARIANT: Final = "IDUNNO_KERNEL"
"""The environment variable that asks for narrower vectors than the CPU's widest."""
SWEPT_LEAVES_MAX: Final = 1 << 16
"""The sweep numbers a tree's leaves in 16 bits."""
SWEPT_BYTES_MAX: Final = 64 << 20
"""Of the bitmaps of one call."""
_BLOCK_ROWS: Final = {"avx512": 512, "avx2": 256}
"""For the other variants it is 128."""
_ENSEMBLE: Final = struct.Struct("10P8q")
_TABLE: Final = struct.Struct("P4q")
"""The structs of kernel.c."""
_ARGUMENTS: Final = ctypes.c_char_p, ctypes.c_char_p, ctypes.c_void_p
_FEW_VALUES: Final = 1_024
_memory_of: Final[Any] = (ctypes.c_char * 0).from_buffer
"""Of a writable, C-contiguous array. `array.ctypes` takes longer than a small model."""


def variants() -> tuple[str, ...]:
    """Those that this CPU can run, best first. Raises library.Missing."""
    return tuple(_function("variants", ctypes.c_char_p)().decode().split())


class Kernel:
    """Raises library.Missing."""

    def __init__(self, layout: Layout, variant: str = "") -> None:
        wanted = variant or os.environ.get(VARIANT)
        self.variant = wanted if wanted in variants() else variants()[0]
        self.layout = layout  # the struct points into it
        self._ensemble = ensemble_struct(layout)
        self._walk = _function("walk", ctypes.c_int, *_ARGUMENTS)
        self._walk_row = _function("walk", ctypes.c_int, *_ARGUMENTS, keeps_gil=True)
        self._sweep = _function(f"sweep_{self.variant}", ctypes.c_int, *_ARGUMENTS)
        self.swept_rows_min = _swept_rows_min(layout, _BLOCK_ROWS.get(self.variant, 128))

    def __call__(self, matrix: Array, start: Array | None = None) -> Array:
        """A row of scores for each row. The matrix may have any strides. `start`: each row's
        initial scores, in place of the ensemble's."""
        layout = self.layout
        if matrix.ndim != 2 or matrix.shape[1] != layout.width:
            raise ValueError(f"the trees take {layout.width} features, not an array of shape {matrix.shape}")
        if len(matrix) == 1 and start is None:
            return self._of_row(matrix)
        if matrix.dtype != np.float32:
            matrix = np.asarray(matrix, np.float64)
        scores = np.empty((len(matrix), len(layout.start)), layout.start.dtype)
        scores[:] = layout.start if start is None else start
        add = self._sweep if len(matrix) >= self.swept_rows_min else self._walk
        if add(self._ensemble, table_struct(matrix), scores.ctypes.data):
            raise MemoryError
        return scores

    def _of_row(self, matrix: Array) -> Array:
        row, scores = matrix.astype(np.float64), self.layout.start[None].copy()
        table = _TABLE.pack(ctypes.addressof(_memory_of(row)), 1, row.nbytes, row.itemsize, True)
        if self._walk_row(self._ensemble, table, _memory_of(scores)):
            raise MemoryError
        return scores


def exp(values: Array) -> Array:
    """With the bits of the C library, which the boosters use."""
    powers = np.array(values, np.float32 if values.dtype == np.float32 else np.float64, order="C")
    name, is_short = f"exp_float{8 * powers.itemsize}", powers.size <= _FEW_VALUES
    _function(name, None, ctypes.c_void_p, ctypes.c_int64, keeps_gil=is_short)(_memory_of(powers), powers.size)
    return powers


@cache
def _function(name: str, result: Any, *arguments: Any, keeps_gil: bool = False) -> Any:
    """`keeps_gil`: for a call that is shorter than a switch to another thread."""
    prototype = ctypes.PYFUNCTYPE if keeps_gil else ctypes.CFUNCTYPE
    return prototype(result, *arguments)((name, library.load()))


def table_struct(matrix: Array) -> bytes:
    return _TABLE.pack(matrix.ctypes.data, len(matrix), *matrix.strides, matrix.itemsize == 8)


def arrays_of(layout: Layout) -> tuple[Array, ...]:
    """In the order of the struct's pointers."""
    return (
        *(layout.nodes, layout.splits, layout.cuts, layout.values, layout.features, layout.column_starts),
        *(layout.set_starts, layout.set_cuts, layout.tree_starts, layout.group_starts),
    )


def ensemble_struct(layout: Layout) -> bytes:
    return _ENSEMBLE.pack(
        *(array.ctypes.data for array in arrays_of(layout)),
        len(layout.features),
        len(layout.set_starts) - 1,
        len(layout.group_starts) - 1,
        layout.values.shape[1],
        int(np.diff(layout.tree_starts).max(initial=0)) + 1,
        layout.rounds_inputs,
        layout.values.itemsize == 8,
        layout.is_symmetric,
    )


def _swept_rows_min(layout: Layout, block_rows: int) -> float:
    """From how many rows on the sweep is faster. A block costs it the same however full it is."""
    leaves, bitmaps = np.diff(layout.tree_starts) + 1.0, len(layout.cuts) + len(layout.set_starts)
    if leaves.max(initial=1) > SWEPT_LEAVES_MAX or bitmaps * block_rows // 8 > SWEPT_BYTES_MAX:
        return np.inf
    # A step of the walk takes about as long as a split or a bitmap of the sweep.
    steps = np.log2(leaves).sum() + 1
    rows = (bitmaps + (steps if layout.is_symmetric else leaves.sum())) / steps
    return float(rows if rows < block_rows else np.inf)

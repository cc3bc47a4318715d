# Infers the batch axis of a model's inputs and outputs.
#
# Rule 1: it is the axis with a batch-like name. Otherwise it is the first, if its length is dynamic
#         or 1, or if all lengths are fixed, unless rows turn out to interact (invariance.py).
# Rule 2: an input without a batch axis is one value for the whole call. If no input has one, a call
#         serves one row.
# Rule 3: an output's batch axis is recognised by the name of its length, or by its fixed length. If
#         the shape shows neither, the axis is measured (invariance.py).
from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, TypeAlias

Length: TypeAlias = int | str | None
"""An axis length: fixed, the name of a dynamic length, or unknown."""
Shape: TypeAlias = Sequence[Length]

BATCH_NAMES: Final = frozenset(("b", "bs", "n", "batch", "batchsize", "batchdim"))
"""Names of the batch axis, ignoring case and underscores."""
TIME_NAMES: Final = frozenset(
    ("t", "time", "timesteps", "steps", "seq", "seqlen", "sequence", "sequencelength", "frames")
)
"""Names of a sequence axis, likewise: [time, 1, 5] is one sequence."""
IMAGE_SIDE_MIN: Final = 32
"""[3, 32, 32] is one image, [3, 4, 5] is a batch of three."""


def input_axes(
    inputs: Sequence[Shape], outputs: Sequence[Shape], settings: Mapping[int, int | None] | None = None
) -> list[int | None]:
    """The batch axis of each input, or None. `settings`: user overrides by input position."""
    settings = settings or {}
    axes = [settings[i] if i in settings else _guess_axis(shape, outputs) for i, shape in enumerate(inputs)]
    batches = [None if axis is None else _dynamic(shape[axis]) for shape, axis in zip(inputs, axes, strict=True)]
    unset = [i for i in range(len(inputs)) if i not in settings]
    if any(batches):
        inner = _names(length for shape, axis in zip(inputs, axes, strict=True) for length in _without(shape, axis))
        for i in unset:
            axis, shape = axes[i], inputs[i]
            # Sequence positions and fixed tables are one value for all rows.
            if axis is not None and (
                not _dynamic(shape[axis]) or (shape[axis] in inner and not _is_batch(shape[axis]))
            ):
                axes[i] = None
    elif len({shape[axis] for shape, axis in zip(inputs, axes, strict=True) if axis is not None}) > 1:
        for i in unset:
            axes[i] = None
    return axes


def second_axes(inputs: Sequence[Shape], axes: Sequence[int | None]) -> dict[int, int | None]:
    """The second axis of each input for which it is as likely as the first: [?, ?, 5] may be
    batch-major or time-major."""
    return {
        i: 1
        for i, (shape, axis) in enumerate(zip(inputs, axes, strict=True))
        if axis == 0
        and len(shape) == 3
        and list(map(_dynamic, shape)) == [True, True, False]
        and not _is_batch(shape[0])
    }


def fixed_batch(inputs: Sequence[Shape], axes: Sequence[int | None]) -> set[int]:
    """The batch sizes that the inputs fix. Empty: any size."""
    lengths = [shape[axis] for shape, axis in zip(inputs, axes, strict=True) if axis is not None]
    return {length for length in lengths if isinstance(length, int) and length > 0}


def output_axis(shape: Shape, names: Collection[str], batch: int) -> tuple[int | None, bool]:
    """The batch axis of an output, and whether its shape shows it.

    `names`: the batch axis names of the inputs; `batch`: its fixed length, or 0.
    """
    if batch:
        return (0 if shape and shape[0] == batch else None), bool(shape) and not _dynamic(shape[0])
    axes = [i for i, length in enumerate(shape) if length in names]
    # A fixed length proves nothing: many exporters write that of their example input.
    return (axes[0], True) if axes else (None, False)


def batch_names(inputs: Sequence[Shape], axes: Sequence[int | None]) -> set[str]:
    lengths = [shape[axis] for shape, axis in zip(inputs, axes, strict=True) if axis is not None]
    return _names(lengths)


def _guess_axis(shape: Shape, outputs: Sequence[Shape]) -> int | None:
    """The batch axis of one input, seen alone."""
    if not shape:
        return None
    named = [i for i, length in enumerate(shape) if _is_batch(length)]
    if len(named) == 1 and not (named[0] and _is_first_of(outputs, shape[0], shape[named[0]])):
        return named[0]
    if _normalize(shape[0]) in TIME_NAMES or _is_one_row(shape, outputs):
        return 1 if len(shape) > 2 and (_dynamic(shape[1]) or shape[1] == 1) else None
    if _dynamic(shape[0]) or shape[0] == 1:
        return 0
    if not all(isinstance(length, int) for length in shape) or _is_image(shape):
        return None
    return 0


def _is_first_of(outputs: Sequence[Shape], first: Length, named: Length) -> bool:
    """Whether the outputs begin with the length `first` and lack `named`. Then n counts the points
    in a row, not the rows."""
    lengths = {length for shape in outputs for length in shape}
    return isinstance(first, str) and named not in lengths and any(shape and shape[0] == first for shape in outputs)


def _is_one_row(shape: Shape, outputs: Sequence[Shape]) -> bool:
    """Whether all lengths are fixed, and no output has as many rows as the input."""
    lengths = [length for output in (shape, *outputs) for length in output]
    known = bool(outputs) and not any(map(_dynamic, lengths))
    return known and shape[0] != 1 and all(not output or output[0] != shape[0] for output in outputs)


def _is_image(shape: Shape) -> bool:
    sides = shape[1:] if shape[0] == 3 else shape[:2] if shape[-1] == 3 else ()
    return len(shape) == 3 and bool(sides) and all(isinstance(n, int) and n >= IMAGE_SIDE_MIN for n in sides)


def _is_batch(length: Length) -> bool:
    return _normalize(length) in BATCH_NAMES


def _normalize(name: Length) -> str:
    return name.lower().replace("_", "") if isinstance(name, str) else ""


def _dynamic(length: Length) -> bool:
    return not isinstance(length, int) or length <= 0


def _without(shape: Shape, axis: int | None) -> list[Length]:
    return [length for i, length in enumerate(shape) if i != axis]


def _names(lengths: Iterable[Length]) -> set[str]:
    return {length for length in lengths if isinstance(length, str)}

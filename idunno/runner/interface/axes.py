# Which axis of a model's inputs and outputs is the queries.
#
# Rule 1: the axis that is named so. Without a name the first one is, if its length is open or 1, or
#         if all lengths are fixed. Then it is so until queries show that they hang together
#         (batch_proof.py).
# Rule 2: an input without such an axis is one value for the whole run. If no input has one, a run
#         answers one query.
# Rule 3: an output has the axis where its shape shows the batch: by the name of its length, or by
#         its fixed length. Where the shape says neither, the axis is measured (batch_proof.py).
from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, TypeAlias

Length: TypeAlias = int | str | None
"""Of an axis: fixed, or a name for an open length, or nothing known."""
Shape: TypeAlias = Sequence[Length]

NAMES: Final = frozenset(("b", "bs", "n", "batch", "batchsize", "batchdim"))
"""Of the batch's length, without case and underscores."""
STEPS: Final = frozenset(("t", "time", "timesteps", "steps", "seq", "seqlen", "sequence", "sequencelength", "frames"))
"""Of a query's own length, written alike: [time, 1, 5] is one sequence."""
SIDE_MIN: Final = 32
"""[3, 32, 32] is one picture, [3, 4, 5] is a batch of three."""


def input_axes(
    inputs: Sequence[Shape], outputs: Sequence[Shape], said: Mapping[int, int | None] | None = None
) -> list[int | None]:
    """The batch axis of each input, None for one that has none. `said`: what a user says, by the
    place of the input."""
    said = said or {}
    axes = [said[at] if at in said else _axis(shape, outputs) for at, shape in enumerate(inputs)]
    batches = [None if axis is None else _open(shape[axis]) for shape, axis in zip(inputs, axes, strict=True)]
    free = [at for at in range(len(inputs)) if at not in said]
    if any(batches):
        inner = _names(length for shape, axis in zip(inputs, axes, strict=True) for length in _without(shape, axis))
        for at in free:
            axis, shape = axes[at], inputs[at]
            # The positions of a sequence are one value for all queries, and so are fixed tables.
            if axis is not None and (not _open(shape[axis]) or (shape[axis] in inner and not _is_batch(shape[axis]))):
                axes[at] = None
    elif len({shape[axis] for shape, axis in zip(inputs, axes, strict=True) if axis is not None}) > 1:
        for at in free:
            axes[at] = None
    return axes


def second_axes(inputs: Sequence[Shape], axes: Sequence[int | None]) -> dict[int, int | None]:
    """The second axis for each input for which it is as good a guess as the first: [?, ?, 5] may be
    queries of several steps, or steps of several queries."""
    return {
        at: 1
        for at, (shape, axis) in enumerate(zip(inputs, axes, strict=True))
        if axis == 0 and len(shape) == 3 and list(map(_open, shape)) == [True, True, False] and not _is_batch(shape[0])
    }


def fixed_batch(inputs: Sequence[Shape], axes: Sequence[int | None]) -> set[int]:
    """The numbers of queries that a run must have. Empty: any number."""
    lengths = [shape[axis] for shape, axis in zip(inputs, axes, strict=True) if axis is not None]
    return {length for length in lengths if isinstance(length, int) and length > 0}


def output_axis(shape: Shape, names: Collection[str], batch: int) -> tuple[int | None, bool]:
    """The batch axis of an output, and whether its shape shows it.

    `names`: of the batch's length in the inputs; `batch`: its fixed length, or 0.
    """
    if batch:
        return (0 if shape and shape[0] == batch else None), bool(shape) and not _open(shape[0])
    places = [at for at, length in enumerate(shape) if length in names]
    # A fixed length shows nothing: many exporters write the one that they tried.
    return (places[0], True) if places else (None, False)


def batch_names(inputs: Sequence[Shape], axes: Sequence[int | None]) -> set[str]:
    lengths = [shape[axis] for shape, axis in zip(inputs, axes, strict=True) if axis is not None]
    return _names(lengths)


def _axis(shape: Shape, outputs: Sequence[Shape]) -> int | None:
    """The batch axis of one input, seen alone."""
    if not shape:
        return None
    named = [at for at, length in enumerate(shape) if _is_batch(length)]
    if len(named) == 1 and not (named[0] and _is_first_of(outputs, shape[0], shape[named[0]])):
        return named[0]
    if _plain(shape[0]) in STEPS or _is_one_query(shape, outputs):
        return 1 if len(shape) > 2 and (_open(shape[1]) or shape[1] == 1) else None
    if _open(shape[0]) or shape[0] == 1:
        return 0
    if not all(isinstance(length, int) for length in shape) or _is_image(shape):
        return None
    return 0


def _is_first_of(outputs: Sequence[Shape], first: Length, named: Length) -> bool:
    """Whether the outputs begin with the length `first` and lack `named`: then n counts the points
    of a query, not the queries."""
    lengths = {length for shape in outputs for length in shape}
    return isinstance(first, str) and named not in lengths and any(shape and shape[0] == first for shape in outputs)


def _is_one_query(shape: Shape, outputs: Sequence[Shape]) -> bool:
    """Whether all lengths are fixed, and no output has as many rows as the input."""
    lengths = [length for output in (shape, *outputs) for length in output]
    known = bool(outputs) and not any(map(_open, lengths))
    return known and shape[0] != 1 and all(not output or output[0] != shape[0] for output in outputs)


def _is_image(shape: Shape) -> bool:
    sides = shape[1:] if shape[0] == 3 else shape[:2] if shape[-1] == 3 else ()
    return len(shape) == 3 and bool(sides) and all(isinstance(n, int) and n >= SIDE_MIN for n in sides)


def _is_batch(length: Length) -> bool:
    return _plain(length) in NAMES


def _plain(name: Length) -> str:
    return name.lower().replace("_", "") if isinstance(name, str) else ""


def _open(length: Length) -> bool:
    return not isinstance(length, int) or length <= 0


def _without(shape: Shape, axis: int | None) -> list[Length]:
    return [length for at, length in enumerate(shape) if at != axis]


def _names(lengths: Iterable[Length]) -> set[str]:
    return {length for length in lengths if isinstance(length, str)}

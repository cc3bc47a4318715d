# Which axis is the rows, by the shapes that a model declares.
from __future__ import annotations

import pytest

from idunno.runner.interface.axes import Shape, fixed_batch, input_axes, output_axis


@pytest.mark.parametrize(
    ("inputs", "axes"),
    [
        ([["N", 4]], [0]),
        ([[None, 4]], [0]),
        ([["batch_size", "num_channels", "height", "width"]], [0]),
        ([["T", "N", 5]], [1]),
        ([["seq", "Batch", 5]], [1]),
        ([["B", "N", 3]], [0]),  # n points of a query
        ([[1, 3, "h", "w"]], [0]),
        ([[3, "h", "w"]], [None]),
        ([[3, 224, 224]], [None]),
        ([[224, 200, 3]], [None]),
        ([[3, 4, 5]], [0]),
        ([[8, 3, 224, 224]], [0]),
        ([[]], [None]),
        ([["N", 4], []], [0, None]),
        ([["N", 4], [3, 4]], [0, None]),
        ([["N", 4], [1, 4]], [0, None]),
        ([["batch", "seq"], ["seq"]], [0, None]),
        ([["batch", "seq"], ["layers", "batch", 8]], [0, 1]),
        ([["unk__1", 4], ["unk__2", 4]], [0, 0]),
        ([[3, 4], [5, 4]], [None, None]),  # what do not agree are no batches
        ([[3, 4], [3]], [0, 0]),
        ([[3, 4], []], [0, None]),
    ],
)
def test_the_axis_of_inputs(inputs: list[Shape], axes: list[int | None]) -> None:
    assert input_axes(inputs, [["?"]]) == axes


@pytest.mark.parametrize(
    ("shape", "output", "axis"),
    [
        (["time", 1, 5], [1, 2], 1),  # the queries are fixed to one, and their steps are not
        (["seq_len", "n_sequences", 5], ["n_sequences", 2], 1),
        (["time", 5], [2], None),
        (["frames"], [2], None),
        ([9, 1, 5], [1, 2], 1),
        ([4], [1], None),
        ([4, 3], [2, 2], None),
        ([4, 3], [4], 0),
        ([4, 3], [2, 4], None),
        ([4, 3], [], None),  # one number for all rows
        ([4], [], None),
        ([4, 3], ["found", 2], 0),
        ([1, 3], [2], 0),
    ],
)
def test_steps_of_one_row_are_no_rows(shape: Shape, output: Shape, axis: int | None) -> None:
    assert input_axes([shape], [output]) == [axis]


def test_a_name_counts_where_the_outputs_keep_it() -> None:
    clouds: list[Shape] = [["clouds", "n", 3]]
    assert input_axes(clouds, [["clouds", 10]]) == [0]
    assert input_axes(clouds, [["clouds", "n", 2]]) == [1]


def test_the_user_goes_first() -> None:
    assert input_axes([["N", "M", 4], [5, 4]], [], {0: 1}) == [1, None]
    assert input_axes([["N", 4]], [], {0: None}) == [None]
    assert fixed_batch([[8, 4], [8]], [0, 0]) == {8}
    assert fixed_batch([["N", 4]], [0]) == set()


@pytest.mark.parametrize(
    ("shape", "batch", "result"),
    [
        (["N", 3], 0, (0, True)),
        ([3, "N"], 0, (1, True)),
        ([1, 3], 0, (None, False)),  # exporters write the number that they tried
        (["found", 3], 0, (None, False)),
        ([], 0, (None, False)),
        ([1, 1000], 1, (0, True)),
        ([None, 7], 1, (None, False)),
        ([25200, 85], 1, (None, True)),
        ([3, 4], 3, (0, True)),
    ],
)
def test_the_axis_of_outputs(shape: Shape, batch: int, result: tuple[int | None, bool]) -> None:
    assert output_axis(shape, {"N"}, batch) == result

"""The blocks that one stage of an application passes to the next."""

import io

import numpy as np
import pytest

from idunno.base.errors import Corrupt, ModelFailed
from idunno.formats import typed_cells
from idunno.formats.values import values_of
from idunno.models import results
from idunno.models.results import CellType, Mark, OutputColumn
from idunno.models.signature import JSON
from idunno.runner.batching.request_batch import Batch
from idunno.runner.encoders.stages import StageEncoder


@pytest.mark.parametrize("labels", [["yes", "no"], ["é", ""], ['a","b', "\\"], [["a", "b", "c"]]])
@pytest.mark.parametrize("last", [[], ["rare"], [None], [1.5]])
def test_repeated_labels_are_read_back(labels, last):
    cells = labels * typed_cells.HEAD_BYTES + last
    assert typed_cells.decode(typed_cells.encode("", cells, typed=True), len(cells)) == cells


def test_a_few_bytes_of_marks_cannot_multiply_the_cells():
    with pytest.raises(Corrupt):
        typed_cells.decode(OutputColumn("", JSON, [], b"[1]", [Mark(CellType("int8"))] * 100), 1)


def test_a_model_that_drops_all_rows_has_no_block():
    batch = Batch([0], [], {})
    assert StageEncoder(batch).of_columns({"name": [], "score": np.float32([])}) == ([], [b""])
    assert not batch.blocks


def test_each_good_request_gets_its_own_rows_in_order():
    batch = Batch([2, 2, 1], [], {1: ModelFailed("row 3")})
    encoder = StageEncoder(batch)
    for positions in ([4, 1, 2], [0]):
        encoder.add(positions, {"": np.float32(positions)})
    encoder.finish()
    blocks = results.blocks(io.BytesIO(results.MAGIC + batch.blocks[0] + batch.blocks[2]))
    assert [values_of(block).tolist() for block in blocks] == [[0, 1], [4]]

import numpy as np
import pandas as pd
import pytest

from idunno.inputs.tables.frames import Frame


@pytest.mark.parametrize("names", ["abcde", range(5)])
def test_a_frame_is_what_the_constructor_makes_and_the_models_to_change(names):
    cells = [[1.5, np.nan], np.array(["x", "y"], object), [1, 2], np.fromiter([[1], [2]], object), [0.0, 1.0]]
    frame = Frame(dict(zip(names, map(np.array, cells), strict=True)), 2)
    changed = frame.to_pandas()
    changed.iloc[0, 0], changed.columns.name = 9, "changed"
    changed.iloc[0, 3].append(9)
    expected = pd.DataFrame({name: pd.Series(one, dtype=one.dtype) for name, one in frame.columns.items()})
    pd.testing.assert_frame_equal(frame.to_pandas(), expected, check_column_type=True, check_index_type=True)
    assert expected.iloc[0].tolist() == [1.5, "x", 1, [1], 0.0]

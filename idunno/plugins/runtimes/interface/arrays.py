"""For code that computes with rows. It needs NumPy, but no runner."""

from idunno.inputs.common.cells import BOOLEANS, keeps_strings, map_distinct, number
from idunno.inputs.common.column_matching import fold_name
from idunno.inputs.common.rows import Array, Origin
from idunno.inputs.images.preprocessing import preprocess
from idunno.models.columns import MISSING_MARKERS, new_categories, samples_of

__all__ = [  # noqa: RUF022
    # Arrays, and images as arrays.
    "Array", "Origin", "preprocess",
    # The cells and the column names of tables.
    "BOOLEANS", "keeps_strings", "map_distinct", "number", "fold_name",
    # Categories.
    "MISSING_MARKERS", "new_categories", "samples_of",
]  # fmt: skip

"""For code that computes with rows. It needs NumPy, but no runner."""

# Arrays, and images as arrays.
from idunno.inputs.common.rows import Array, Origin
from idunno.inputs.images.preprocessing import preprocess

# The cells, column names and categories of tables.
from idunno.inputs.common.cells import BOOLEANS, keeps_strings, map_distinct, number
from idunno.inputs.common.column_matching import fold_name
from idunno.models.columns import MISSING_MARKERS, new_categories, samples_of

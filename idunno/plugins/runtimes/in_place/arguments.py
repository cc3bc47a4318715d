"""Reads what callers pass to an estimator, and builds synthetic rows of the same kind."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.compiled.guard import ROWS_COMPARED
from idunno.plugins.runtimes.compiled.inputs import UNKNOWN
from idunno.plugins.runtimes.compiled.parts import Declined, Feature, Unsupported, decline_if
from idunno.plugins.runtimes.interface.arrays import Array, map_distinct
from idunno.plugins.runtimes.tabular.estimators import class_of

NUMBERS: Final = frozenset(map(np.dtype, "?bhilBHILfd"))
CSR: Final = ("scipy.csr_matrix", "scipy.csr_array")
_FEW_ROWS: Final = 1_000
_USUAL_KINDS: Final[dict[type, str]] = {np.ndarray: "numpy.ndarray", list: "builtins.list"}
_OBJECT: Final = np.dtype(object)


class Rows:
    """The argument of one call."""

    def __init__(self, given: Any, count: int, *kind: object) -> None:
        if not count:
            raise Unsupported("it got no rows")
        self.given, self.count = given, count
        self.kind = (type(given), count == 1, *kind)
        """What decides the library's errors and its result's container, apart from the values."""

    def sample(self) -> Any:
        """The first rows, of the same kind."""
        return self.given if self.count <= ROWS_COMPARED else getattr(self.given, "iloc", self.given)[:ROWS_COMPARED]


class Matrix(Rows):
    """An array of numbers, or a list of rows."""

    is_sparse = False

    def __init__(self, given: Any, values: Any, *kind: object) -> None:
        if values.ndim != 2 or values.dtype not in NUMBERS:
            raise Unsupported("it got an array that is not a matrix of numbers")
        super().__init__(given, values.shape[0], values.dtype, values.shape[1], *kind)
        self.values, self.width = values, values.shape[1]

    def feature(self, column: int) -> Feature:
        """Raises Unsupported."""
        return Feature(dtype=self.values.dtype)

    def numbers(self) -> Any:
        """The matrix that scikit-learn makes of it, with the same memory order."""
        return self.values

    def read(self, features: Mapping[int, Feature], rows: slice, absent: float) -> Array:
        """A dense matrix. `absent`: the value of cells that a sparse one omits. Raises Declined."""
        block: Array = self.values[rows]
        return block

    def like(self, places: Sequence[int], columns: Any) -> Any:
        """An argument of this kind that has these columns at these places."""
        matrix = np.array(columns, getattr(self.given, "dtype", self.values.dtype)).T
        return matrix.tolist() if type(self.given) is list else matrix


class Sparse(Matrix):
    """A CSR matrix."""

    is_sparse = True

    def read(self, features: Mapping[int, Feature], rows: slice, absent: float) -> Array:
        starts = self.values.indptr[rows.start : rows.stop + 1]
        block, cells = np.full((len(starts) - 1, self.width), absent), slice(starts[0], starts[-1])
        places = np.arange(len(block)).repeat(starts[1:] - starts[:-1]) * self.width + self.values.indices[cells]
        if np.count_nonzero(places[1:] <= places[:-1]) and len(np.unique(places)) < len(places):
            raise Unsupported("it got a sparse matrix with duplicate entries")
        block.put(places, self.values.data[cells])
        return block

    def like(self, places: Sequence[int], columns: Any) -> Any:
        return type(self.values)(super().like(places, columns))


class DMatrix(Sparse):
    """XGBoost's own matrix."""

    def __init__(self, given: Any) -> None:
        self._names, types = given.feature_names, tuple(given.feature_types or ())
        if "c" in types or given.get_base_margin().size:
            raise Unsupported("it got a DMatrix with categories or a base margin")
        super().__init__(given, given.get_data(), tuple(self._names or ()), types)

    def sample(self) -> Any:
        return self.given.slice(list(range(min(self.count, ROWS_COMPARED))), allow_groups=True)

    def like(self, places: Sequence[int], columns: Any) -> Any:
        return type(self.given)(np.array(columns).T, feature_names=self._names, nthread=1)


class Table(Matrix):
    """A DataFrame of pandas."""

    def __init__(self, given: Any) -> None:
        self.given, self.names, count = given, given.columns.tolist(), len(given)
        if given.attrs or not given.flags.allows_duplicate_labels or len(set(self.names)) < len(self.names):
            raise Unsupported("it got a DataFrame with attrs, flags or duplicate columns")
        self.width, self.categoricals = len(self.names), list[int]()
        self._columns: list[Any] | None = None
        self._row = _row_of_numbers(given) if count == 1 else None
        if self._row is None:
            types = [(one.categories.dtype,) if hasattr(one, "categories") else one.dtype for one in self.columns]
            self.categoricals = [at for at, one in enumerate(types) if type(one) is tuple]
        else:
            types = [self._row.dtype]
        strides = [getattr(one, "strides", None) for one in self.columns] if count > 1 else ()
        Rows.__init__(self, given, count, *self.names, *map(type, self.names), *types, *strides)

    @property
    def columns(self) -> list[Any]:
        if self._columns is None:
            self._columns = list(self.given._iter_column_arrays())  # a Series takes 20 µs
        return self._columns

    def feature(self, column: int) -> Feature:
        name, dtype = self.names[column] if type(self.names[column]) is str else "", self.columns[column].dtype
        if dtype.name in ("object", "str", "string", "category"):
            return Feature(name, {}, dtype=_OBJECT)
        if dtype not in NUMBERS or self.columns[column].strides[0] < 0:  # NumPy has other loops for reversed rows
            raise Unsupported(f"it got a column of type {dtype.name}")
        return Feature(name, dtype=dtype)

    def numbers(self) -> Any:
        if self._row is not None:
            return self._row
        if not (types := {one.dtype for one in self.columns}) <= NUMBERS:
            raise Unsupported("it got columns that are not plain numbers")
        return np.asarray(self.given, np.result_type(*types))

    def read(self, features: Mapping[int, Feature], rows: slice, absent: float) -> Array:
        if self._row is not None and len(features) == self.width:
            return self._row.astype(float)
        if self.count == 1 and not self.categoricals:
            return self._read_row(features)
        columns = self.columns if rows.stop - rows.start >= self.count else [one[rows] for one in self.columns]
        parts = [columns[at] if one.codes is None else _codes(columns[at], one.codes) for at, one in features.items()]
        return np.array(parts, float).T

    def _read_row(self, features: Mapping[int, Feature]) -> Array:
        columns, cells = self.columns, []
        for at, feature in features.items():
            cell = columns[at][0]
            if feature.codes is not None and (cell := _code(feature.codes, cell)) == math.inf:
                raise Declined(np.ones(1, bool))
            cells.append(cell)
        return np.array([cells], float)

    def like(self, places: Sequence[int], columns: Any) -> Any:
        import pandas

        index = 2 * np.arange(len(columns[0]))  # so that the check sees whether a result keeps it
        made = dict(zip(places, columns, strict=True))
        for at, own in enumerate(self.columns):
            cells = (
                own.take(0 * index)
                if at not in made
                else made[at].astype(own.dtype if own.dtype in NUMBERS else object).tolist()
            )
            made[at] = pandas.Series(cells, index, "category" if at in self.categoricals else own.dtype)
        return pandas.DataFrame({name: made[at] for at, name in enumerate(self.names)})


def _row_of_numbers(table: Any) -> Array | None:
    """The values of a DataFrame that holds them in one array of numbers."""
    blocks = table._mgr.blocks
    if len(blocks) != 1 or type(values := blocks[0].values) is not np.ndarray or values.dtype not in NUMBERS:
        return None
    is_in_order = blocks[0].mgr_locs.is_slice_like and blocks[0].mgr_locs.as_slice.step == 1
    return values.T if is_in_order and min(values.strides) >= 0 else None


def _codes(cells: Any, codes: Mapping[Any, float]) -> Array:
    """Raises Declined."""
    if hasattr(cells, "categories"):
        known = [codes.get(one, UNKNOWN) if type(one) in (str, int) else math.inf for one in cells.categories.tolist()]
        found: Array = np.array([*known, math.nan])[cells.codes]
        if not known or (UNKNOWN in known and UNKNOWN not in found):  # XGBoost rejects both
            raise Unsupported("it got a categorical with no categories, or with an unused one that it does not know")
    elif len(cells) > _FEW_ROWS and cells.dtype != _OBJECT:  # strings in Arrow need not become objects
        positions, distinct = cells.factorize(use_na_sentinel=False)
        found = np.array([_code(codes, one) for one in distinct.tolist()])[positions]
    else:
        found = np.array(map_distinct(partial(_code, codes), np.asarray(cells, object).tolist()))
    decline_if(found == math.inf)
    return found


def _code(codes: Mapping[Any, float], cell: Any) -> float:
    if cell is None or type(cell) in (str, np.str_):
        return codes.get(cell, UNKNOWN)
    return math.nan if isinstance(cell, float) and cell != cell else math.inf


def count_of(given: Any) -> int:
    """The number of rows, without reading them. It is 1 for an argument that can have no form."""
    container: type = type(given)
    if container is list or (container is np.ndarray and given.ndim):
        return len(given) or 1
    return _counter_of(container)(given) or 1


@lru_cache(maxsize=64)
def _counter_of(container: type) -> Callable[[Any], int]:
    kind = f"{container.__module__.partition('.')[0]}.{container.__name__}"
    if kind in ("pandas.DataFrame", "pandas.Series"):
        return len
    if kind in CSR:
        return lambda given: given.shape[0]
    if kind == "xgboost.DMatrix":
        return lambda given: given.num_row()
    return lambda given: 1


def rows_of(given: Any) -> Rows:
    """Raises Unsupported."""
    kind = _USUAL_KINDS.get(type(given)) or class_of(given)
    if kind == "pandas.DataFrame":
        return Table(given)
    if kind == "numpy.ndarray" and given.ndim == 2 and min(given.strides) >= 0:
        is_boxed = given.dtype.kind == "O" and set(map(type, given.flat)) <= {float, int, bool}  # as from a mixed table
        order = given.strides[0] < given.strides[1], len(given) > 1 and 0 in given.strides
        return Matrix(given, given.astype(float) if is_boxed else given, is_boxed, order)
    if kind in CSR:
        return Sparse(given, given, given.indices.dtype, given.indptr.dtype)
    if kind == "xgboost.DMatrix" and hasattr(given, "get_data"):
        return DMatrix(given)
    if kind == "builtins.list" and set(map(type, given)) <= {list, tuple, np.ndarray}:
        if len(set(map(len, given))) == 1 and (values := np.array(given)).itemsize == 8:
            return Matrix(given, values, type(given[0]))
    elif kind in ("builtins.list", "builtins.dict", "pandas.Series", "numpy.ndarray"):
        return Rows(given, 1 if type(given) is dict else len(given))
    raise Unsupported(f"it has no compiled form for this {type(given).__name__}")

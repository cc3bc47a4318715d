"""The inputs of generated programs: rows in any container, with or without a flaw."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

import numpy as np
import pandas as pd
from scipy import sparse

NUMBERS = ["a", "b", "c", "d"]
CATEGORIES = {"city": ["Bern", "Kyiv", "Lima", "Oslo"], "plan": ["free", "pro", "team"]}
WORDS = ["red", "Green", "blue", "the", "café", "no", "very", "good", "bad", "x", "don't", "42"]
COLUMNS = {
    "numbers": NUMBERS,
    "strings": [*CATEGORIES],
    "categoricals": [*NUMBERS, *CATEGORIES],
    "mixed": [*NUMBERS, *CATEGORIES, "note"],
    "records": [*NUMBERS, *CATEGORIES],
    "texts": ["note"],
}
ODD_VALUES = [np.nan, np.nan, None, pd.NA, np.inf, -np.inf, 1e39, 1e308, 5e-324, -0.0, -1, -7.5, 2**53 + 1, True]
ODD_VALUES += ["unknown", "unknown", "", "1.5", "nan", b"pro"]
DTYPES = ["float32", "float32", "int64", "int64", "int32", "uint8", "bool", "float16", "object", "Float64", "Int64"]


def table(rng: Random, schema: str, rows: int) -> pd.DataFrame:
    draw = np.random.default_rng(rng.getrandbits(32))
    columns = {
        "a": draw.gamma(2, 2, rows),
        "b": draw.integers(0, 6, rows),
        "c": draw.uniform(0, 9, rows).round(1),
        "d": draw.uniform(0, 3, rows) * draw.integers(0, 2, rows),
        "note": [" ".join(rng.choices(WORDS, k=rng.randrange(7))) for _ in range(rows)],
    }
    for name, known in CATEGORIES.items():
        values = rng.choices(known, k=rows)
        columns[name] = pd.Categorical(values, known) if schema == "categoricals" else values
    return pd.DataFrame({name: columns[name] for name in COLUMNS[schema]})


def _read_only(frame):
    array = np.array(frame)
    array.flags.writeable = False
    return array


def _csr(frame):
    return sparse.csr_matrix(frame.to_numpy())


def _raw_csr(frame, order):
    """It stores its zeros, and the columns at these positions."""
    values = frame.to_numpy()[:, order]
    starts = np.arange(len(frame) + 1) * len(order)
    return sparse.csr_matrix((values.ravel(), np.tile(order, len(frame)), starts), frame.shape)


def _wide_csr(frame):
    matrix = _csr(frame)
    matrix.indices, matrix.indptr = matrix.indices.astype(np.int64), matrix.indptr.astype(np.int64)
    return matrix


TABLES = {
    "frame": lambda frame: frame,
    "frame of an array": lambda frame: pd.DataFrame(np.array(frame, order="C"), columns=frame.columns, copy=False),
    "frame of records": lambda frame: pd.DataFrame(frame.to_dict("records")),
    "array": lambda frame: np.array(frame, order="C"),
    "Fortran array": lambda frame: np.array(frame, order="F"),
    "strided array": lambda frame: np.repeat(np.array(frame), 2, axis=1)[::-1, ::2],
    "read-only array": _read_only,
    "lists": lambda frame: frame.astype(object).to_numpy().tolist(),
    "tuples": lambda frame: list(frame.itertuples(index=False, name=None)),
}
MATRICES = {
    "csr": _csr,
    "csr array": lambda frame: sparse.csr_array(_csr(frame)),
    "csc": lambda frame: _csr(frame).tocsc(),
    "csr with zeros": lambda frame: _raw_csr(frame, [0, 1, 2, 3]),
    "unsorted csr": lambda frame: _raw_csr(frame, [3, 0, 2, 1]),
    "csr with duplicates": lambda frame: _raw_csr(frame, [0, 0, 1, 2]),
    "csr with 64-bit indices": _wide_csr,
    "masked array": lambda frame: np.ma.masked_equal(np.array(frame), 0),
    "big-endian array": lambda frame: np.array(frame, ">f8"),
    "flat list": lambda frame: frame.iloc[0].tolist(),
}
RECORDS = {
    "dicts": lambda frame: frame.to_dict("records"),
    "one dict": lambda frame: frame.to_dict("records")[0],
    "iterator of dicts": lambda frame: iter(frame.to_dict("records")),
    "dicts with lists": lambda frame: [{**row, "plan": ["pro", "free", "pro"]} for row in frame.to_dict("records")],
    "dicts with encoded keys": lambda frame: [{**row, "plan=pro": 2} for row in frame.to_dict("records")],
}
TEXTS = {
    "texts": lambda frame: frame.iloc[:, 0].tolist(),
    "series": lambda frame: frame.iloc[:, 0],
    "array of texts": lambda frame: np.array(frame.iloc[:, 0].tolist()),
    "iterator of texts": lambda frame: iter(frame.iloc[:, 0].tolist()),
    "one text": lambda frame: frame.iloc[0, 0],
}
CONTAINERS = TABLES | MATRICES | RECORDS | TEXTS


def _odd_value(rng, frame, among=ODD_VALUES):
    name, value, row = rng.choice(list(frame)), rng.choice(among), rng.randrange(len(frame))
    values = frame[name].tolist()
    values[row] = value
    keeps_dtype = frame[name].dtype == object or (frame[name].dtype.kind == "f" and isinstance(value, float))
    dtype = "category" if frame[name].dtype == "category" else frame[name].dtype if keeps_dtype else None
    return frame.assign(**{name: pd.Series(values, dtype=dtype)})


def _other_categories(rng, frame):
    known = rng.sample([*CATEGORIES["city"], "Rome"], 5)
    return frame.assign(city=frame["city"].astype("category").cat.set_categories(known[: rng.choice([4, 5])]))


def _with_attrs(rng, frame):
    frame.attrs["source"] = rng.random()
    return frame


FLAWS = {
    "an odd value": _odd_value,
    "a missing value": lambda rng, frame: _odd_value(rng, frame, [np.nan]),
    "a missing column": lambda rng, frame: frame.drop(columns=rng.choice(list(frame))),
    "an extra column": lambda rng, frame: frame.assign(extra=1.0),
    "a renamed column": lambda rng, frame: frame.rename(columns={rng.choice(list(frame)): rng.choice(["z", "a", 0])}),
    "reordered columns": lambda rng, frame: frame[rng.sample(list(frame), frame.shape[1])],
    "numbered columns": lambda rng, frame: frame.set_axis(range(frame.shape[1]), axis=1),
    "named axes": lambda rng, frame: frame.rename_axis(index="id", columns="feature"),
    "another index": lambda rng, frame: frame.set_axis(rng.choices(rng.choice([WORDS, range(99)]), k=len(frame))),
    "other categories": _other_categories,
    "attrs": _with_attrs,
    "no rows": lambda rng, frame: frame.iloc[:0],
}


@dataclass(frozen=True)
class Style:
    """How a caller passes rows. It keeps to that for several calls, so that forms are used."""

    schema: str
    container: str
    dtype: str | None = None
    is_single: bool = False

    @classmethod
    def of_training(cls, rng: Random, schema: str) -> Style:
        usual = {"numbers": ["frame", "array"], "strings": ["frame", "array"], "records": ["dicts"], "texts": ["texts"]}
        return cls(schema, rng.choice(usual.get(schema, ["frame"])), rng.choice([None, None, None, "float32"]))

    def varied(self, rng: Random) -> Style:
        others = {"numbers": [*TABLES, *TABLES, *MATRICES, "csr"], "records": [*RECORDS], "texts": [*TEXTS]}
        container = rng.choice([self.container, rng.choice(others.get(self.schema, [*TABLES, *["frame"] * 9]))])
        return Style(self.schema, container, rng.choice([None, self.dtype, rng.choice(DTYPES)]), rng.random() < 0.4)

    def draw(self, rng: Random, flaw: str | None = None, rows: int | None = None):
        frame = table(rng, self.schema, rows or (1 if self.is_single else rng.choice([2, 3, 7, 40, 150])))
        if self.dtype and "a" in frame:
            frame = (frame.round() if self.dtype == "Int64" else frame).astype(dict.fromkeys(NUMBERS, self.dtype))
        try:
            return CONTAINERS[self.container](FLAWS[flaw](rng, frame) if flaw else frame)
        except ValueError, TypeError, LookupError:  # such as a string in a sparse matrix
            return frame

"""A stage of an application sees what `second(first(x))` would give it, in requests and jobs."""

from __future__ import annotations

from math import inf

import pandas as pd
import pyarrow.parquet as pq
import pytest

import idunno
from tests.cluster.harness import Cluster

pytestmark = pytest.mark.cluster

ROWS = pd.DataFrame({"n": [0, 1, 2, 3, 0, 1]})
HEAD = """\
import datetime as dt, decimal, numpy as np, pandas as pd
from math import inf, nan
TIMES = pd.to_datetime(["2024-01-01 00:00:00.000000001", "2024-07-01", None, "1960-01-01"], format="ISO8601")
"""
MODELS = {
    "table": """
TABLE = pd.DataFrame({
    "ratio": [inf, -inf, nan, 0.1],
    "single": np.float32([0.1, inf, nan, 3]),
    "small": np.int8([1, 2, 3, 4]),
    "unsigned": np.uint64([2**64 - 1, 0, 1, 2]),
    "nullable": pd.array([2**53 + 1, None, 1, 2], "Int64"),
    "flag": pd.array([True, None, False, True], "boolean"),
    "share": pd.array([0.1, None, inf, 1], "Float32"),
    "objects": pd.Series([None, True, nan, 2**70], dtype=object),
    "code": ["007", "1e3", None, "NaN"],
    "time": TIMES,
    "local": TIMES.tz_localize("Europe/Berlin"),
    "utc": TIMES.tz_localize("UTC").as_unit("s"),
    "span": TIMES - TIMES[1],
    "seconds": (TIMES - TIMES[1]).as_unit("s"),
    "day": [dt.date(2024, 1, 1), None, dt.date(1, 1, 1), dt.date(2024, 2, 29)],
    "size": pd.Categorical(["S", "L", None, "S"], ["S", "M", "L"], ordered=True),
    "grade": pd.Categorical([3, None, 1, 3], [3, 2, 1]),
})
def predict(batch: pd.DataFrame):
    return TABLE.iloc[batch["n"]].reset_index(drop=True)
""",
    "records": """
def predict(batch: pd.DataFrame):
    return [{"ratio": [inf, 1.0, nan, -inf][n], "single": np.float32(n / 10), "time": TIMES[n]} for n in batch["n"]]
""",
    "irregular": """
ROWS = [
    {"ratio": inf, "more": [nan, None, {"low": -inf}]},
    {"ratio": None, "day": dt.date(2024, 1, 1), "at": dt.datetime(2024, 1, 1, 1, tzinfo=dt.UTC)},
    {"ratio": nan, "price": decimal.Decimal("1.10"), "file": b"\\xff", "span": dt.timedelta(1)},
    {"ratio": 0.5, "id": 2**70, "code": "007"},
]
def predict(batch: pd.DataFrame):
    return [ROWS[n] for n in batch["n"]]
""",
    "frames": """
def predict(batch: pd.DataFrame):
    return [str([(name, column.dtype, column.iloc[row]) for name, column in batch.items()]) for row in range(len(batch))]
""",
    "values": """
def predict(batch: list):
    return list(map(repr, batch))
""",
    "parity": """
def predict(batch: pd.DataFrame):
    return [inf if small % 2 else nan for small in batch["small"]]
""",
    "same": """
def predict(batch: pd.DataFrame):
    return batch
""",
}


def call(name, batch=ROWS):
    scope = {}
    exec(HEAD + MODELS[name], scope)
    return scope["predict"](batch)


APPLICATIONS = {
    "table frames": lambda: call("frames", call("table")),
    "records frames": lambda: call("frames", pd.DataFrame(call("records"))),
    "irregular values": lambda: call("values", call("irregular")),
    "irregular/ratio values": lambda: ["inf", "None", "nan", "0.5", "inf", "None"],
    "table/code frames": lambda: call("frames", call("table")["code"].to_frame(0)),
    "table/size frames": lambda: call("frames", call("table")["size"].to_frame(0)),
    "table parity inf:same,else:same@1 frames": lambda: call("frames", call("table")),
    "mean:table,records/ratio values": lambda: ["inf", "-inf", "nan", "-inf", "inf", "-inf"],
    "mean:table,irregular/ratio values": lambda: ["inf", "None", "nan", "0.3", "inf", "None"],
    "table+records/single frames": lambda: call(
        "frames", pd.DataFrame({name: pd.DataFrame(call(name))["single"] for name in ("table", "records")})
    ),
}


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    folder = tmp_path_factory.mktemp("stages")
    with Cluster(1) as cluster, idunno.connect(cluster.directory) as client:
        for name, source in MODELS.items():
            (folder / f"{name}.py").write_text(HEAD + source)
            client.deploy(name, folder / f"{name}.py")
        yield client


@pytest.mark.parametrize("stages", APPLICATIONS)
def test_stage_sees_the_values_and_types_of_the_one_before(client, stages):
    client.set_application("app", stages.split())
    expected = APPLICATIONS[stages]()
    assert client.infer("app", ROWS).to_arrow()["output"].to_pylist() == expected
    assert client.predict("app", ROWS).outputs == expected
    assert client.predict("app", ROWS[3:4]).outputs == expected[3:4]


def test_infinity_in_a_list_of_objects_is_saved_and_null_in_json(client, tmp_path):
    client.set_application("last", ["same", "records"])
    assert [row["ratio"] for row in client.predict("last", ROWS).outputs] == [None, 1.0, None, None, None, 1.0]
    client.add_location(f"file://{tmp_path}/", write=f"file://{tmp_path}/")
    (tmp_path / "in").mkdir()
    ROWS.to_parquet(tmp_path / "in" / "rows.parquet")
    client.infer("last", f"file://{tmp_path}/in/", output=f"file://{tmp_path}/out/").wait()
    for table in (client.infer("last", ROWS, columnar=True).to_arrow(), pq.read_table(tmp_path / "out")):
        assert table["ratio"].to_pylist() == [inf, 1.0, None, -inf, inf, 1.0]
    alone = client.infer("records", ROWS, columnar=True).to_arrow()  # a model's own lists are stored as plain JSON
    assert alone["ratio"].to_pylist() == [None, 1.0, None, None, None, 1.0]

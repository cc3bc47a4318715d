"""The path matrix: on every path, the same tables give the outputs of the model's own library.

The column types and the bytes of parts are those of release 0.4.0, on which readers depend.
"""

from __future__ import annotations

import functools
import io
from math import inf

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import idunno
from tests.cluster.harness import Cluster
from tests.cluster.paths.cases import CASES, KEPT, KEYS
from tests.cluster.paths.drivers import Paths
from tests.connectors.mock_kafka import MockKafka

pytestmark = pytest.mark.cluster

IDENTITY = "import pandas as pd\ndef predict(batch: pd.DataFrame):\n    return batch\n"
ONLINE = ("request", "stream")
ROUTES = [(path, way) for path in (*ONLINE, "job", "dataset") for way in ("direct", "staged")] + [("load", "direct")]
"""A staged model follows an identity stage in an application."""
CELLS = [(name, path, way) for name in CASES for path, way in ROUTES if (name, path) != ("dtypes", "stream")]
IN_DEFAULT_RUN = {("numbers", path, way) for path, way in ROUTES if way == "direct" or path == "job"}
RENAMED = {
    "request": ("Error", "QUERY", "Score"),
    "stream": ("Error", "QUERY", "Score"),
    "job": ("label", "Error", "Score"),
    "dataset": ("label", "Error", "Model_Version", "Score"),
    "load": ("label", "Error", "Score"),
}
"""The outputs whose names differ only by case from that of another column."""


@pytest.fixture(scope="module")
def paths(tmp_path_factory):
    folder = tmp_path_factory.mktemp("paths").resolve()
    with Cluster(1) as cluster, idunno.connect(cluster.directory) as client, MockKafka() as kafka:
        client.add_location(f"file://{folder}/", write=f"file://{folder}/")
        paths = Paths(client, kafka, folder)
        (folder / "identity.py").write_text(IDENTITY)
        (folder / "identity.toml").write_text("batch = true\n")
        paths.deploy("identity", folder / "identity.py")
        yield paths


@pytest.fixture(scope="module")
def deployed(paths):
    """Returns a case by its name, and deploys its model and application on first use."""

    @functools.cache
    def deploy(name):
        case = CASES[name](paths.folder)
        paths.deploy(name, case.model)
        paths.client.set_application(f"staged-{name}", ["identity", name])
        return case

    return deploy


def released_schema(case, path, way):
    """The columns of a path's table. Only the job of a model keeps 32-bit floats."""
    types = {pa.large_string(): pa.string()}
    if (path, way) != ("job", "direct"):
        types[pa.float32()] = pa.float64()
    names = {name: f"prediction_{name}" for name in RENAMED[path]}
    if path == "stream":  # a message does not name the classes
        names |= {"probability_no": "probabilities_0", "probability_yes": "probabilities_1"}
    fields = [("query" if path in ONLINE else KEPT, pa.int64())]
    fields += [(names.get(one.name, one.name), types.get(one.type, one.type)) for one in case.expected.schema]
    if path == "dataset":
        fields.append(("model_version", pa.int64()))
    if path in ("dataset", "load") or (path == "job" and case.bad_rows):
        fields.append(("error", pa.string()))
    return pa.schema(fields)


def expected_cells(case, path, name):
    cells = case.expected[name].to_pylist()
    if path in ONLINE:  # they return an infinite output as a missing value, as JSON does
        cells = [None if cell in (inf, -inf) else cell for cell in cells]
    if path not in ONLINE:
        for row in case.bad_rows:
            cells.insert(row, None)
    return pytest.approx(cells, rel=1e-12) if name.startswith("probability") else cells


@pytest.mark.parametrize(
    ("name", "path", "way"),
    [pytest.param(*cell, marks=pytest.mark.smoke if cell in IN_DEFAULT_RUN else ()) for cell in CELLS],
)
def test_outputs_equal_the_librarys(paths, deployed, name, path, way):
    case = deployed(name)
    table, errors = getattr(paths, path)(case, name if way == "direct" else f"staged-{name}")
    for at, output in enumerate(case.expected.column_names, 1):
        assert table.column(at).to_pylist() == expected_cells(case, path, output), output
    assert tuple(errors) == case.bad_rows
    assert all("ZeroDivisionError" in error for error in errors.values())
    assert path in ONLINE or table[KEPT].to_pylist() == KEYS
    schema = released_schema(case, path, way)
    assert table.schema.types == schema.types
    assert table.schema.names == schema.names


def test_ids_of_a_csv_file_are_numbers_in_a_job_and_text_in_a_dataset(paths):
    source, output = paths.folder / "ids", paths.folder / "scored-ids"
    source.mkdir()
    (source / "rows.csv").write_text("id,x\n1,0.5\n2,1.5\n")
    assert paths.client.infer("identity", source / "rows.csv", keep="id").to_arrow()["id"].to_pylist() == [1, 2]
    paths.client.infer("identity", f"file://{source}/", output=f"file://{output}/", keep="id").wait()
    assert pq.read_table(output)["id"].to_pylist() == ["1", "2"]


@pytest.mark.parametrize("target", ["clashes", "staged-clashes"])
def test_a_folders_key_keeps_its_name_beside_outputs_and_kept_columns(paths, deployed, target):
    source, output = paths.folder / f"keys-{target}", paths.folder / f"scored-keys-{target}"
    (source / "query=1/label=2").mkdir(parents=True)
    deployed("clashes").keyed_rows.to_parquet(source / "query=1/label=2/rows.parquet")
    job = paths.client.infer(target, f"file://{source}/", output=f"file://{output}/", keep=KEPT, max_errors=2)
    assert KEPT in job.wait().note, "the user learns that the key replaces it"
    names = pq.read_table(output).column_names
    assert {"query", "label", "prediction_QUERY"} <= set(names)
    assert len(set(map(str.casefold, names))) == len(names)


@pytest.mark.parametrize("path", ["request", "job", "dataset"])
def test_an_identity_stage_after_the_model_changes_nothing(paths, deployed, path):
    case = deployed("clashes")
    paths.client.set_application("followed", ["clashes", "identity"])
    (direct, _), (followed, errors) = (getattr(paths, path)(case, target) for target in ("clashes", "followed"))
    compared = [name for name in direct.column_names if name != "error"]
    assert followed.select(compared) == direct.select(compared)
    assert tuple(errors) == case.bad_rows


TEXT_PARTS = {
    ("numbers", "csv"): """\
file,row,twice,is_positive,half,previous,model_version,error
rows.parquet,0,inf,true,0.05000000074505806,9007199254740992,1,
rows.parquet,1,-inf,false,0.3499999940395355,9223372036854775806,1,
rows.parquet,2,,false,1.5000000027488779e+38,-4611686018427387906,1,
rows.parquet,3,0.2,true,,-1,1,
rows.parquet,4,2e+300,true,5.000000015855384e-31,6,1,
rows.parquet,5,4,true,1,-2,1,
""",
    ("texts", "jsonl"): """\
{"file":"rows.parquet","row":0,"month":"2024/02","clock":null,"same":"007","model_version":1,"error":null}
{"file":"rows.parquet","row":1,"month":"1969/12","clock":"00:30 000250","same":"1e3","model_version":1,"error":null}
{"file":"rows.parquet","row":2,"month":null,"clock":"01:30 000250","same":"NaN","model_version":1,"error":null}
{"file":"rows.parquet","row":3,"month":"2000/01","clock":"02:30 000250","same":null,"model_version":1,"error":null}
{"file":"rows.parquet","row":4,"month":"2038/01","clock":"03:30 000250","same":"true","model_version":1,"error":null}
{"file":"rows.parquet","row":5,"month":"2024/03","clock":"04:30 000250","same":"é, \\"b\\"","model_version":1,"error":null}
""",
    ("clashes", "csv"): """\
file,row,prediction_Error,QUERY,prediction_Model_Version,score,prediction_Score,model_version,error
rows.parquet,0,8,2,3,4,5,1,
rows.parquet,1,,,,,,1,the model rejects this row: ZeroDivisionError: division by zero (clashes.py line 4)
rows.parquet,2,4,3,4,5,6,1,
rows.parquet,3,2,5,6,7,8,1,
rows.parquet,4,0.5,17,18,19,20,1,
rows.parquet,5,,,,,,1,the model rejects this row: ZeroDivisionError: division by zero (clashes.py line 4)
""",
}


@pytest.mark.parametrize(("name", "format"), TEXT_PARTS)
def test_text_part_has_the_released_bytes(paths, deployed, name, format):
    assert paths.part(deployed(name), name, format, keep=()).read_bytes() == TEXT_PARTS[name, format].encode()


@pytest.mark.smoke
def test_parquet_part_has_the_released_bytes(paths, deployed):
    """Parquet names its writer's version, so the installed pyarrow writes the expected file."""
    case, expected = deployed("numbers"), io.BytesIO()
    columns = [KEYS, *case.expected.columns, [1] * len(KEYS), [None] * len(KEYS)]
    table = pa.table(columns, schema=released_schema(case, "dataset", "direct"))
    pq.write_table(table, expected, use_dictionary=["is_positive", "error"])
    assert paths.part(case, "numbers", "parquet").read_bytes() == expected.getvalue()

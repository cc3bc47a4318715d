"""On every path, a model without declared columns gets what pandas would give its owner."""

import csv
import io

import pandas as pd
import pytest

import idunno
from idunno.base.errors import IdunnoError
from tests.support.samples.csv_tables import csv_table

pytestmark = pytest.mark.cluster

MODELS = {
    "shown": """
def predict(batch: pd.DataFrame):
    return [repr([(name, str(column.dtype), column.tolist()[at]) for name, column in batch.items()]) for at in range(len(batch))]
""",
    "hours": """
def predict(batch: pd.DataFrame):
    ranked = batch.sort_values("x")
    return ranked["x"].cumsum() + 100 * ranked.index.get_level_values("at").hour
""",
    "local": """
def predict(batch: pd.DataFrame):
    return batch["at"].dt.hour
""",
}


def owners(name, frame):
    exec(MODELS[name], scope := {"pd": pd})
    return scope["predict"](frame)


@pytest.fixture(scope="module")
def deployed(located):
    client, root = located
    (root / "local.toml").write_text('batch = true\ndates = ["at"]\n')
    for name, code in MODELS.items():
        (root / f"{name}.py").write_text(f"import pandas as pd\n{code}")
        client.deploy(name, root / f"{name}.py")
    return root


def outputs_of(lake, model, name, content, local):
    """By a job, a dataset job, a request and a model in this process."""
    lake.put(f"{name}/{name}", content)
    lake.run(model, source=f"in/{name}/", output=f"{name}/")
    path = lake.input / name / name
    return [
        lake.client.infer(model, path).to_pandas()["output"].tolist(),
        pd.read_parquet(lake.folder / name)["output"].tolist(),
        lake.client.predict(model, path).outputs,
        local.predict(path),
    ]


def test_seeded_tables(lake, deployed):
    local = idunno.load(deployed / "shown.py")
    for seed in range(6):
        content = csv_table(seed, counts=(5, 30)).encode()
        expected = owners("shown", pd.read_csv(io.BytesIO(content)))
        assert outputs_of(lake, "shown", f"{seed}.csv", content, local) == [expected] * 4, content


def test_documents_of_many_lines(lake, deployed):
    texts = ["\n".join(f'Line {at}, "of" the contract; x' for at in range(lines)) for lines in (1100, 3, 2500)]
    csv.writer(file := io.StringIO()).writerows([["id", "text"], *enumerate(texts)])
    expected = owners("shown", pd.read_csv(io.StringIO(file.getvalue())))
    found = outputs_of(lake, "shown", "long.csv", file.getvalue().encode(), idunno.load(deployed / "shown.py"))
    assert found == [expected] * 4


@pytest.mark.parametrize("index", [["at"], ["id", "at"]])
def test_code_gets_its_index_and_its_sorted_outputs_are_put_back(lake, deployed, index):
    table = pd.DataFrame(
        {"id": [2, 0, 1], "at": pd.date_range("2026-03-04 09:00", periods=3, freq="h"), "x": [3, 1, 2]}
    )
    table, local = table.set_index(index), idunno.load(deployed / "hours.py")
    expected = owners("hours", table).reindex(table.index).tolist()
    assert outputs_of(lake, "hours", "a.parquet", table.to_parquet(), local) == [expected] * 4
    assert local.predict(table)["output"].tolist() == expected
    assert lake.client.infer("hours", table).to_pandas()["output"].tolist() == expected
    with pytest.raises(IdunnoError, match="duplicates"):
        local.predict(pd.concat([table, table]))


def test_files_with_different_offsets_need_a_zone(lake, deployed):
    lake.put("summer.csv", b"at\n2026-03-09 12:00:00-06:00\n")
    lake.put("winter.csv", b"at\n2026-03-07 13:00:00-07:00\n")
    job = lake.client.infer("local", f"file://{lake.input}/", output=f"file://{lake.output}/")
    assert "zones.at = " in job.wait(check=False).reason
    (deployed / "local.toml").write_text('batch = true\ndates = ["at"]\nzones.at = "America/Denver"\n')
    lake.client.deploy("local", deployed / "local.py")
    lake.run("local")
    assert lake.table()["output"].tolist() == [12, 13]


def test_a_word_among_a_datasets_numbers_is_missing_only_if_the_column_has_a_given_type(lake):
    lake.put("a.csv", b"x\n1.5\n")
    lake.run("cells")
    lake.put("b.csv", b"x\n1.5\n2\nnone\n")
    assert lake.run("cells", state="failed", max_errors=0).row_errors == 1
    lake.run("cells", schema={"x": "float64"}, max_errors=0)
    assert lake.table()["output"].tolist() == ["[1.5]", "[1.5]", "[2.0]", "[nan]"]

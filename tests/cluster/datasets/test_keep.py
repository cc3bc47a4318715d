"""On every path, kept columns are only copied, and dropped ones are hidden from the model."""

from __future__ import annotations

import pandas as pd
import pytest

import idunno
from idunno.base.errors import IdunnoError

pytestmark = pytest.mark.cluster

ROWS = pd.DataFrame({"id": [1, 2], "tier": ["pro", "free"], "amount": [10, 10]})
KEEP = ["id", "tier"]
MODEL = """def predict(batch: list[dict]):
    return [row["amount"] * (2 if row.get("tier") == "pro" else 1) for row in batch]
"""
OF_FRAMES = """import pandas as pd
def predict(batch: pd.DataFrame):
    return batch["amount"] * (1 + (batch["tier"] == "pro"))
"""


@pytest.fixture(scope="module")
def tiers(located):
    client, root = located
    (root / "tiers.py").write_text(MODEL)
    (root / "declared-tiers.py").write_text(OF_FRAMES)
    (root / "declared-tiers.toml").write_text('columns = ["tier", "amount"]\nbatch = true\n')
    (root / "total.py").write_text(
        "import numpy as np\ndef predict(batch: np.ndarray):\n    return batch.sum(axis=1)\n"
    )
    for name in ("tiers", "declared-tiers", "total"):
        client.deploy(name, root / f"{name}.py")


def in_a_job(lake, model, **options):
    return lake.client.infer(model, ROWS, **options).to_pandas()


def in_a_dataset(lake, model, **options):
    lake.put("a.csv", ROWS)
    lake.run(model, **options)
    return lake.table()


def in_an_engine(lake, model, **options):
    return lake.client.predictor(model, sample=ROWS, **options)(ROWS)


def in_this_process(lake, model, **options):
    return idunno.load(lake.folder.parent / f"{model}.py", **options).predict(ROWS)


@pytest.mark.parametrize("score", [in_a_job, in_a_dataset, in_an_engine, in_this_process])
@pytest.mark.parametrize(
    ("model", "options", "outputs"),
    [
        ("tiers", {"keep": KEEP}, [20, 10]),
        ("tiers", {"keep": KEEP, "drop": "tier"}, [10, 10]),
        ("declared-tiers", {"keep": KEEP, "drop": KEEP}, [20, 10]),
    ],
)
def test_a_kept_column_is_passed_unless_it_is_dropped(lake, tiers, score, model, options, outputs):
    table = score(lake, model, **options)
    assert (list(table["tier"]), list(table["output"])) == (["pro", "free"], outputs)


@pytest.mark.parametrize("score", [in_a_job, in_an_engine, in_this_process])
def test_an_array_of_unknown_width_loses_no_kept_column_unasked(lake, tiers, score):
    with pytest.raises(IdunnoError, match="--drop"):
        score(lake, "total", keep="id", drop="tier")
    assert list(score(lake, "total", keep="id", drop=KEEP)["output"]) == [10, 10]


@pytest.mark.parametrize(("model", "scored"), [("tiers", 1), ("declared-tiers", 0)])
def test_results_without_the_kept_columns_are_scored_again_if_the_model_may_read_them(lake, tiers, model, scored):
    lake.put("a.csv", ROWS)
    lake.run(model, keep=KEEP, drop=KEEP)
    assert "drop" not in lake.manifest()["options"]  # as 0.8.0 wrote it
    assert lake.run(model, keep=KEEP).scored == scored
    assert list(lake.table()["output"]) == [20, 10]

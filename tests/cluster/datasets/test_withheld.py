"""Every path says which kept columns a model does not get, and its advice passes them."""

from __future__ import annotations

import pandas as pd
import pytest

import idunno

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
    (root / "declared-tiers.toml").write_text('columns = ["tier", "amount"]\n')
    for name in ("tiers", "declared-tiers"):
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
        ("tiers", {"keep": KEEP}, [10, 10]),
        ("tiers", {"keep_all": True}, [20, 10]),
        ("declared-tiers", {"keep": KEEP}, [20, 10]),
    ],
)
def test_a_kept_column_is_passed_or_named(lake, tiers, caplog, score, model, options, outputs):
    table = score(lake, model, **options)
    assert (list(table["tier"]), list(table["output"])) == (["pro", "free"], outputs)
    assert caplog.text.count("id, tier") == (outputs == [10, 10])


def test_a_schedule_says_so_when_it_is_added_and_in_every_run(lake, tiers, caplog):
    lake.client.set_application("tier-offers", ["tiers"])
    urls = f"file://{lake.input}/", f"file://{lake.output}/"
    lake.client.add_schedule("tiers", "tier-offers", urls[0], output=urls[1], cron="@yearly", keep=KEEP)
    assert "id, tier" in caplog.text
    for night in ("a.csv", "b.csv"):
        lake.put(night, ROWS)
        assert lake.client.wait(lake.client.run_schedule("tiers").job).note.count("id, tier") == 1
    (schedule,) = (one for one in lake.client.schedules() if one.name == "tiers")
    assert ["id, tier" in one.text for one in schedule.last_notes] == [True]
    lake.client.remove_schedule("tiers")

"""Wrong models that agree with their table in one large request, each beside its right twin."""

# ruff: noqa: F811 - `serve` is a fixture
from __future__ import annotations

import json
import re

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from sklearn.compose import make_column_transformer
from sklearn.feature_extraction import DictVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

from idunno.base.errors import InvalidArgument, ModelFailed
from tests.support.python_models import serve  # noqa: F401 - a fixture
from tests.unit.features.expect.support import as_csv, check, served_from

pytestmark = pytest.mark.real_time

ROWS = pd.DataFrame({"a": [1.5, 2.5, 4.5, 7.5], "b": [3.0, 1.0, 8.0, 2.0], "c": [5.0, 9.0, 4.0, 6.0]})
PLANS = pd.DataFrame({"plan": ["basic", "plus", "pro", "plus"], "a": ROWS.a})
RISK = ROWS.a / 8
OBJECTS = ROWS.to_dict("records")
LABELLED = ROWS.assign(label=["no", "no", "yes", "yes"])
LABEL = "'label': 'yes' if risk > 0.5 else 'no'"


def of_frame(result):
    return f"import pandas as pd\ndef predict(batch: pd.DataFrame): return {result}"


def of_row(result):
    return f"import uuid\ndef predict(batch: list[dict]): return [{result} for row in batch for risk in [row['a'] / 8]]"


# The table, the code with a gap, and what the right and the wrong model have there.
TWINS = {
    "dummies of the batch": (
        PLANS.assign(prediction=[0, 1, 2, 1]),
        of_frame(
            "pd.get_dummies(batch, drop_first=GAP).reindex(columns=['plan_plus', 'plan_pro'], fill_value=0) @ [1, 2]"
        ),
        "False",
        "True",
    ),
    "codes of the batch": (
        PLANS.assign(prediction=[0, 1, 2, 1]),
        of_frame("pd.Categorical(batch.plan, GAP).codes"),
        "['basic', 'plus', 'pro']",
        "None",
    ),
    "mean of the batch": (ROWS.assign(prediction=ROWS.a - 4), of_frame("batch.a - GAP"), "4", "batch.a.mean()"),
    "a gap filled from the batch": (
        ROWS.assign(a=[1.5, 2.5, None, 7.5], prediction=[1.5, 2.5, 2.5, 7.5]),
        of_frame("batch.a.fillna(GAP)"),
        "2.5",
        "batch.a.max() / 3",
    ),
    "an error on one row": (
        ROWS.assign(prediction=ROWS.a),
        of_frame("batch[['a', 'b']].to_numpy()GAP[:, 0]"),
        "",
        ".squeeze()",
    ),
    "values of a frame": (
        ROWS.assign(prediction=ROWS @ [1, 2, 3]),
        of_frame("batchGAP.values @ [1, 2, 3]"),
        "[['a', 'b', 'c']]",
        "",
    ),
    "the middle column": (ROWS.assign(prediction=ROWS.b), of_frame("batch.GAP"), "b", "iloc[:, 1]"),
    "values of an object": (ROWS.assign(prediction=ROWS.c), of_row("GAP"), "row['c']", "list(row.values())[2]"),
    "values of a bare object": (
        pd.DataFrame({"input": OBJECTS, "prediction": ROWS.c}),
        "def predict(batch: list[dict]): return [float(GAP) for row in batch]",
        "row['c']",
        "list(row.values())[2]",
    ),
    "another form for one row": (
        ROWS.assign(prediction=ROWS.a),
        of_frame("[{'prediction': a} if len(batch) > GAP else a for a in batch.a]"),
        "0",
        "1",
    ),
    "a class beside a fraction": (
        ROWS.assign(prediction=[0, 0, 1, 1], probability=RISK),
        of_row("{'fraud': int(risk GAP 0.5), 'risk': risk}"),
        ">",
        "<",
    ),
    "a flag beside a fraction and a count": (
        ROWS.assign(prediction=RISK > 0.5),
        of_row("{'is_fraud': risk GAP 0.5, 'risk': risk, 'count': 1}"),
        ">",
        "<",
    ),
    "a price beside a repeated input": (
        ROWS.assign(prediction=RISK),
        of_row("{'a': row['a'], 'price': GAP}"),
        "risk",
        "risk / 2",
    ),
    "swapped probabilities": (
        ROWS.assign(churn_probability=RISK),
        of_row("dict(zip(GAP, (risk, 1 - risk)))"),
        "('churn', 'stay')",
        "('stay', 'churn')",
    ),
    "swapped bounds": (
        ROWS.assign(predicted_lower=RISK, predicted_upper=RISK + 1),
        of_row("dict(zip(GAP, (risk, risk + 1)))"),
        "('lower_bound', 'upper_bound')",
        "('upper_bound', 'lower_bound')",
    ),
    "a prediction in another field": (
        ROWS.assign(prediction=RISK),
        of_row("dict(zip(GAP, (risk, 0.5)))"),
        "('predicted_price', 'margin')",
        "('margin', 'predicted_price')",
    ),
    "the highest probability for the second": (
        ROWS.assign(label=1, probability=0.5 + RISK / 2),
        of_row("{'label': 1, 'probabilities': [0.5 - risk / 2, 0.5 + risk / 2]GAP}"),
        "",
        "[::-1]",
    ),
    "a halved score": (LABELLED.assign(risk_score=RISK), of_row(f"{{{LABEL}, 'risk': GAP}}"), "risk", "risk / 2"),
    "a halved score beside a random id": (
        LABELLED.assign(risk=RISK),
        of_row(f"{{{LABEL}, 'risk': GAP, 'request': uuid.uuid4().hex}}"),
        "risk",
        "risk / 2",
    ),
    "a class among other types": (
        ROWS.assign(prediction=LABELLED.label),
        of_row("{'answer': 'yes' if risk GAP 0.5 else 'no', 'risk': risk, 'count': 1}"),
        ">",
        "<",
    ),
}


@pytest.fixture(params=["csv", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("arrow", "json"))])
def save(request, tmp_path):
    ways = {
        "csv": lambda table: as_csv(table, tmp_path),
        "arrow": lambda table: table,
        "json": lambda table: json.loads(table.to_json(orient="records")),
    }
    return ways[request.param]


@pytest.mark.parametrize("case", TWINS)
@pytest.mark.sampled
async def test_the_right_twin_passes(serve, save, case):
    table, code, right, _ = TWINS[case]
    told = await check(serve(code.replace("GAP", right)), save(table))
    assert "ignored no column" in told


@pytest.mark.parametrize("case", TWINS)
@pytest.mark.sampled
async def test_the_wrong_twin_is_refused(serve, save, case):
    table, code, _, wrong = TWINS[case]
    with pytest.raises(ModelFailed):
        await check(serve(code.replace("GAP", wrong)), save(table))


@pytest.mark.parametrize(
    ("table", "result"),
    [
        (ROWS.assign(predicted_lower=RISK), "{'low': risk + 1, 'high': risk}"),
        (ROWS.assign(probability=RISK), "{'low': 1 - risk, 'high': risk}"),
        (ROWS.assign(prediction="a"), "{'low': 'b', 'high': 'a'}"),
        (ROWS.assign(prediction=[[1, 2]] * 4), "{'low': [3, 4], 'high': [1, 2]}"),
        (LABELLED.assign(final_high=RISK), f"{{{LABEL}, 'high': risk / 2}}"),
    ],
)
@pytest.mark.sampled
async def test_an_unclear_column_must_be_named_even_if_an_output_fits(serve, table, result):
    with pytest.raises(InvalidArgument, match=rf"{table.columns[-1]} .*high"):
        await check(serve(of_row(result)), table)


async def test_an_unused_input_beside_an_unchecked_output_is_a_warning(serve):
    served, table = serve(of_row(f"{{{LABEL}, 'risk': risk / 2}}")), LABELLED[["a", "label"]]
    assert "warning" not in await check(served, table)
    (warning,) = (line for line in (await check(served, table.assign(danger=RISK))).splitlines() if "warning" in line)
    assert "danger" in warning


@pytest.mark.parametrize(
    ("result", "expected", "toml"),
    [
        ("batch.a.cumsum()", ROWS.a.cumsum(), "batch = 'request'"),
        ("batch.values @ [1, 2, 3]", ROWS @ [1, 2, 3], "[[inputs]]\nname = 'table'\ncolumns = ['a', 'b', 'c']"),
    ],
)
async def test_the_advised_settings_let_a_model_pass(serve, save, result, expected, toml):
    await check(serve(of_frame(result), toml), save(ROWS.assign(prediction=expected)))


async def test_a_rare_missing_value_is_among_the_rows_sent_alone(serve, monkeypatch):
    monkeypatch.setattr("idunno.features.expect.client.variations.ALONE_ROWS_MAX", 2)
    table = pd.DataFrame({"a": [1.5] * 99 + [None], "b": 1, "prediction": 1.5})
    with pytest.raises(ModelFailed, match="row 99"):
        await check(serve(of_frame("batch.a.ffill()")), table)


@pytest.mark.parametrize("as_table", [list, pa.Table.from_pylist])
async def test_the_keys_in_a_cell_are_reordered_too(serve, as_table):
    table = as_table([{"user": "a", "data": {"rows": [row]}, "prediction": row["b"]} for row in OBJECTS])
    code = "def predict(batch: list[dict]): return [GAP for one in batch for row in one['data']['rows']]"
    await check(serve(code.replace("GAP", "row['b']")), table)
    with pytest.raises(ModelFailed, match="keys are in another order"):
        await check(serve(code.replace("GAP", "list(row.values())[1]")), table)


async def test_a_sorted_table_does_not_hide_that_merged_requests_would_get_each_others_outputs(serve, save):
    table, code = ROWS.assign(prediction=ROWS.b), of_frame("batch.groupby('a', sort=GAP).b.sum().to_numpy()")
    await check(serve(code.replace("GAP", "False"), "batch = true"), save(table))
    with pytest.raises(ModelFailed, match="rows are in another order"):
        await check(serve(code.replace("GAP", "True"), "batch = true"), save(table))


async def test_dates_stay_dates(serve):
    table = ROWS.assign(day=pd.date_range("2025-03-01", periods=4), prediction=[1, 2, 3, 4])
    await check(serve(of_frame("batch.day.dt.day")), table)


@pytest.mark.slow
@pytest.mark.parametrize(
    "codes",
    [["007", "12", "1.10", np.nan], ["NA", "EU", "1", "2"], [1, 2, 3, 1], [1.0, 2.5, np.nan, 1.0], [True, False] * 2],
)
async def test_a_pipeline_passes_with_any_categories(serve, tmp_path, save, codes):
    rows = pd.DataFrame({"code": codes, "age": [1, None, 3, 4]})
    steps = make_column_transformer((OneHotEncoder(handle_unknown="ignore"), ["code"]), (SimpleImputer(), ["age"]))
    model = make_pipeline(steps, Ridge()).fit(rows, ROWS.b)
    await check(
        served_from(model, tmp_path), save(rows.rename(columns=str.title).assign(prediction=model.predict(rows)))
    )


async def test_a_vectorizer_passes_with_another_spelling(serve, tmp_path, save):
    rows = PLANS.assign(plan=["1.10", "7", "100", "7"])
    model = make_pipeline(DictVectorizer(), Ridge()).fit(records := rows.to_dict("records"), ROWS.b)
    table = rows.rename(columns=str.upper).assign(prediction=model.predict(records))
    await check(served_from(model, tmp_path), save(table))


@pytest.mark.parametrize(
    ("table", "result"),
    [
        *((LABELLED.assign(risk_score=RISK), f"{{{LABEL}, 'risk': {risk}}}") for risk in ("0.0", "round(risk)", None)),
        (ROWS.assign(churn_probability=RISK), "{'churn': 0.0, 'stay': risk}"),
        (ROWS.assign(prediction=RISK), "{'predicted_price': 0.0, 'margin': risk}"),
    ],
)
@pytest.mark.sampled
async def test_an_output_that_has_lost_its_fractions_is_not_passed_over(serve, table, result):
    with pytest.raises((InvalidArgument, ModelFailed)):
        await check(serve(of_row(result)), table)


@pytest.mark.parametrize("output", ["{'churn': risk > 0.5, 'status': 200}", "{'churn': float(risk > 0.5), 'ok': True}"])
async def test_whole_numbers_do_not_choose_between_a_class_and_a_status(serve, save, output):
    with pytest.raises(InvalidArgument, match="unclear"):
        await check(serve(of_row(output)), save(ROWS.assign(prediction=[0, 0, 1, 1])))


async def test_a_table_may_have_arrows_view_types(serve):
    table = pa.table({"text": pa.array(["a", "bc"], pa.string_view()), "n": [1, 2], "prediction": [2, 4]})
    await check(serve(of_frame("batch.text.str.len() + batch.n")), table)


async def test_code_that_mixes_rows_passes_with_the_line_that_its_refusal_gives(serve, tmp_path):
    code, table = of_frame("batch.a - batch.a.mean()"), as_csv(ROWS.assign(prediction=ROWS.a - 4), tmp_path)
    with pytest.raises(ModelFailed, match="sent alone") as caught:
        await check(serve(code), table)
    await check(serve(code, re.findall("`(batch = .*?)`", str(caught.value))[0]), table)

"""A model that knows its columns only by position takes their names from its example."""

from __future__ import annotations

import pickle

import numpy as np
import pandas as pd
import pytest

import idunno
from idunno.features.notebook.client.fitted import FittedObject
from idunno.models.examples import example_or_path
from tests.support.python_models import write

TABLE = pd.DataFrame(np.random.default_rng(0).random((20, 4)).round(2) * 7, columns=["d", "b", "c", "a"])
SORTED = TABLE[sorted(TABLE)]
WRITERS = {
    "rows.csv": TABLE.to_csv,
    "rows.parquet": TABLE.to_parquet,
    "rows.json": lambda path: TABLE.to_json(path, orient="records"),
}
MODELS = {
    "model.py": "def predict(batch): return batch @ [1, 2, 3, 4]",
    "model.onnx": example_or_path("example:iris").read_bytes(),
}


@pytest.mark.parametrize("example", WRITERS)
@pytest.mark.parametrize("model", MODELS)
def test_reordered_columns_are_matched_by_name(tmp_path, model, example):
    WRITERS[example](tmp_path / example)
    loaded = idunno.load(write(tmp_path, {model: MODELS[model], "model.toml": f'example = "{example}"'}))
    assert loaded.signature.inputs[0].columns == tuple(TABLE)
    assert loaded.predict(SORTED.to_dict("records")) == loaded.predict(TABLE.to_numpy().tolist())
    assert loaded.predict(SORTED).equals(loaded.predict(TABLE))


@pytest.mark.parametrize(
    ("name", "content"), [("a.csv", "1,2,3,4\n"), ("a.json", "[[1, 2, 3, 4]]"), ("a.json", '{"input": [1, 2, 3, 4]}')]
)
def test_an_example_without_names_gives_none(tmp_path, name, content):
    files = {"model.py": MODELS["model.py"], name: content, "model.toml": f'example = "{name}"'}
    assert idunno.load(write(tmp_path, files)).signature.inputs[0].columns == ()


@pytest.mark.filterwarnings("ignore:X has feature names")
@pytest.mark.parametrize("is_object", [True, False])
@pytest.mark.parametrize("has_text", [True, False])
@pytest.mark.slow
def test_a_model_that_was_fitted_on_an_array(tmp_path, is_object, has_text):
    from sklearn.compose import make_column_transformer
    from sklearn.linear_model import Ridge
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder

    table = TABLE.assign(d=["x", "y"] * 10) if has_text else TABLE
    steps = [make_column_transformer((OneHotEncoder(), [0]), remainder="passthrough")] * has_text
    model = make_pipeline(*steps, Ridge()).fit(table.to_numpy(), range(20))
    if is_object:
        FittedObject(model, table, "", {}).save(tmp_path)
    else:
        files = {
            "model.pkl": pickle.dumps(model),
            "a.csv": table.to_csv(index=False),
            "model.toml": 'example = "a.csv"',
        }
        write(tmp_path, files)
    outputs = idunno.load(tmp_path).predict(table[sorted(table)])
    assert outputs.to_numpy().ravel() == pytest.approx(model.predict(table.to_numpy()))

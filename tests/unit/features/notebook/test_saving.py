"""What the files of a fitted object hold, and what is refused."""

from __future__ import annotations

import sys
import threading
from functools import cache, partial, partialmethod
from importlib import metadata
from types import ModuleType

import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

import idunno
from idunno.base.errors import InvalidArgument
from idunno.features.notebook.client import fitted
from idunno.features.notebook.client.example import ExampleCells, describe, has_gaps
from idunno.features.notebook.client.packages import Packages
from idunno.models import objects
from idunno.models.kinds.repositories import Choices
from idunno.models.requirements import are_installed, read_requirements

X = pd.DataFrame({"size": np.arange(20) / 7, "who": pd.Categorical([f"MARKER{n % 3}" for n in range(20)])})
SIZES, PRICES, LONG = X["size"], pd.DataFrame({"price": [1]}), list(range(5000))
SETTINGS, URL, LOCK = {"db": {"password": "x"}}, "postgresql://me:x@db/shop", threading.Lock()
LOOKUP, METHOD = partial(SETTINGS.get, "db"), partialmethod(print, URL)
packages = cache(Packages)


@pytest.fixture
def save(tmp_path, monkeypatch):
    monkeypatch.setattr(fitted, "Packages", packages)
    return lambda model, example=X: fitted.FittedObject(model, example, "", {}).save(tmp_path)[0]


def pipeline(function, **options):
    return make_pipeline(FunctionTransformer(function, **options), Ridge()).fit(X, np.arange(20) % 3)


def sizes(table, unused=None):
    return table[["size"]]


def importing(table):
    import tests.support

    return sizes(table, tests.support)


@pytest.mark.parametrize(
    ("function", "error"),
    [
        (lambda table: sizes(table, X), "uses X, which holds data of the example"),
        (lambda table, column=SIZES: sizes(table), "uses column, which holds data of the example"),
        (partial(sizes, unused=X[::-1]), "FunctionTransformer.func holds data of the example"),
        (lambda table, get=LOOKUP: sizes(table), "uses get, which holds what looks like a secret"),
        (lambda table, step=METHOD: sizes(table), "uses step, which holds what looks like a secret"),
        (lambda table: sizes(table, PRICES), "uses PRICES, which holds a table"),
        (lambda table: sizes(table, LONG), "uses LONG, which holds more than 2,000 values"),
        (lambda table: sizes(table, SETTINGS), "uses SETTINGS, which holds what looks like a secret"),
        (lambda table: sizes(table, URL), "uses URL, which holds what looks like a secret"),
        (lambda table: sizes(table, LOCK), "LOCK, which the function <lambda> uses, cannot be saved"),
        (lambda table: sizes(table.query("size not in @LONG or size >= 0")), "names LONG only in a string"),
        (importing, "importing imports tests.support"),
    ],
)
def test_code_that_cannot_be_published_is_refused_by_name(save, function, error):
    with pytest.raises(idunno.InvalidArgument, match=error):
        save(pipeline(function))


@pytest.mark.parametrize(
    ("model", "example", "error"),
    [
        (Ridge(), sizes(X), "not fitted"),
        (Ridge, X, "is a class"),
        ({}, X, "type dict cannot be deployed"),
        (pipeline(sizes), None, "add example=X"),
        (pipeline(sizes), X[:0], "no rows"),
        (pipeline(sizes), "rows.csv", "is a str"),
        (pipeline(sizes), PRICES, "fails on the example here"),
    ],
)
def test_wrong_arguments_are_refused(save, model, example, error):
    with pytest.raises(idunno.InvalidArgument, match=error):
        save(model, example)


@pytest.mark.slow
def test_files_hold_no_cell_and_only_the_used_part_of_a_module(save, tmp_path, monkeypatch):
    module = ModuleType("beside")
    vars(module).update(FACTOR=3, OFFSET=1, UNUSED="MARKER")
    monkeypatch.setitem(sys.modules, "beside", module)
    steps = map(FunctionTransformer, (lambda table: sizes(table) * module.FACTOR, lambda table: table + module.OFFSET))
    model = make_pipeline(*steps, Ridge()).fit(X, SIZES)
    assert save(model).notes == []
    assert not any(b"MARKER" in path.read_bytes() for path in tmp_path.iterdir())
    monkeypatch.delitem(sys.modules, "beside")
    assert np.allclose(idunno.load(tmp_path).predict(X).to_numpy().ravel(), model.predict(X))


def test_levels_that_code_needs_are_found_with_one_row(save, tmp_path):
    model = pipeline(lambda table: table["who"].cat.codes.to_frame())
    assert "categories of who are stored" in save(model, X[:1]).notes[0]
    assert idunno.load(tmp_path).predict({"size": 0, "who": "MARKER2"}) == pytest.approx(model.predict(X[2:3]))


def test_another_python_refuses_the_functions_by_name(save, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(objects, "PYTHON", "3.99")
        save(pipeline(sizes))
    with pytest.raises(idunno.ModelFailed, match=r"code of sizes was saved by Python 3\.99"):
        idunno.load(tmp_path)


def test_pins_are_the_installed_versions():
    lines = read_requirements(packages().requirements(["xgboost.core", "json"]).encode())
    assert f"scikit-learn=={metadata.version('scikit-learn')}" in lines
    assert any(line.startswith("xgboost-cpu==") for line in lines)
    assert are_installed(lines)
    assert not any(are_installed([*lines, other]) for other in ("numpy==1.0", "numpy<1", "absent"))


def test_a_missing_category_can_be_filled_with_one_that_the_request_lacks(save, tmp_path):
    model = pipeline(lambda table: (table["who"].fillna("MARKER0") == "MARKER0").to_frame())
    save(model)
    assert idunno.load(tmp_path).predict([{"size": 1, "who": None}]) == pytest.approx(model.predict(X[:1]))


def test_a_fraction_in_a_column_of_integers_is_named(save, tmp_path):
    save(pipeline(lambda table: table[["size"]]), X.astype({"size": int}))
    with pytest.raises(idunno.InvalidArgument, match="column size, which has whole numbers"):
        idunno.load(tmp_path).predict([{"size": 1.5, "who": "a"}])


def test_xgboost_gets_a_sparse_matrix_if_the_example_is_one(save, tmp_path):
    from scipy import sparse
    from xgboost import XGBRegressor

    rows = sparse.random(60, 3, 0.5, "csr", random_state=0)
    save(model := XGBRegressor(n_estimators=3, n_jobs=1).fit(rows, np.arange(60)), rows)
    assert idunno.load(tmp_path).predict(rows.toarray().tolist()) == pytest.approx(model.predict(rows))


def test_xgboost_takes_single_rows_with_a_missing_category_or_one_outside_ascii(save, tmp_path):
    from xgboost import XGBRegressor

    rows = pd.DataFrame({"city": pd.Categorical(["Köln", "München", "Ulm", None] * 5)})
    save(model := XGBRegressor(n_estimators=3, enable_categorical=True, n_jobs=1).fit(rows, np.arange(20) % 4), rows)
    loaded = idunno.load(tmp_path)
    alone = [loaded.predict([{"city": city}])[0] for city in ("Köln", "München", "Ulm", None)]
    assert alone == pytest.approx(model.predict(rows[:4]))


@pytest.mark.parametrize(("option", "value"), [(True, True), (False, False), ("request", "request")])
def test_the_option_batch_becomes_a_line_of_model_toml(tmp_path, monkeypatch, option, value):
    monkeypatch.setattr(fitted, "Packages", packages)
    model = fitted.FittedObject(pipeline(sizes), X, "", {})
    found, _ = model.save(tmp_path, Choices.of("", "", {"batch": option}).options["batch"])
    assert found.run_files.toml.batch == value
    with pytest.raises(InvalidArgument, match="True, False"):
        model.save(tmp_path, "16")


def test_an_example_may_have_arrays_of_different_shapes():
    rows = [np.zeros((3, 2)), np.zeros((3, 4))]
    assert (has_gaps(rows), describe(rows).form, ExampleCells(rows).are_in([1])) == (False, "values", False)

"""A generated model gives its library's outputs: in any wrapper, from any format, by request and by
job. The tests of the long run draw more tables for each."""

# ruff: noqa: F811
from __future__ import annotations

import json

import numpy as np
import pytest

from idunno.ipc.inference import BodyRequest
from tests.support.python_models import Process, serve  # noqa: F401
from tests.support.samples.fitted_models import BOOSTERS, FORESTS, WRAPPERS, draw, files_of
from tests.support.seeds import cases

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
IN_DEFAULT_RUN = (("xgboost", "bare"), ("lightgbm", "encoded"), ("catboost", "calibrated"))
MODELS = [
    pytest.param(estimator, wrapper, marks=pytest.mark.smoke if (estimator, wrapper) in IN_DEFAULT_RUN else ())
    for estimator in BOOSTERS + FORESTS
    for wrapper in WRAPPERS
    if not (wrapper == "file" and estimator not in ("xgboost", "lightgbm", "catboost"))
    and not (wrapper in ("encoded", "passthrough") and estimator in FORESTS)  # a forest is always encoded
]


def as_read(case, table, kind, *, has_empty):
    """The table that a format holds."""
    if kind == "csv" and "word" in table and not has_empty:
        table = table.assign(word=table["word"].where(table["word"] != ""))
    if kind != "parquet" and "float32" in table and not case.shows_float32:
        table = table.assign(float32=table["float32"].astype(str).astype(float))
    return table


def numbers_of(outputs):
    assert not [row for row in outputs if isinstance(row, str)]
    return [row["probabilities"] if isinstance(row, dict) else row for row in outputs]


def request(served, content, kind):
    (response,) = Process(served.child.model()).ask(BodyRequest(1, kind, [len(content)], False, 1e12), content)
    assert hasattr(response, "values"), response
    assert not response.note
    return list(map(json.loads, response.values))


@pytest.mark.parametrize("seed", cases([0], range(1, 10)))
@pytest.mark.parametrize(("estimator", "wrapper"), MODELS)
@pytest.mark.sampled_in_ci
def test_a_model_gives_its_librarys_outputs(tmp_path, serve, estimator, wrapper, seed):
    case = draw(tmp_path, estimator, wrapper, seed)
    served, table = serve(case.path), case.table[:60]
    assert_equal(served, case, table, estimator)
    if served.signature.execution.startswith("compiled"):
        (case.path / "model.toml" if case.path.is_dir() else tmp_path / "model.toml").write_text("accelerate = false")
        assert_equal(serve(case.path), case, table, estimator)


def assert_equal(served, case, table, estimator):
    for kind, content in files_of(table).items():
        expected = case.outputs(as_read(case, table, kind, has_empty=estimator == "catboost"))
        for found in (served(content, kind, task_rows=40), request(served, content, kind)):
            np.testing.assert_allclose(numbers_of(found), expected, rtol=1e-5, atol=1e-7, err_msg=kind)
        assert not served.note
    nulls = int(np.argmax(table.isna().sum(axis=1)))
    for kind, content in files_of(table[nulls : nulls + 1]).items():  # a row alone shows fewer types
        expected = case.outputs(as_read(case, table, kind, has_empty=estimator == "catboost"))[nulls : nulls + 1]
        np.testing.assert_allclose(numbers_of(request(served, content, kind)), expected, rtol=1e-5, atol=1e-7)

"""Code of a notebook whose annotations name what it imports only for a type checker."""

import annotationlib
import pickle
from typing import TYPE_CHECKING

import pandas as pd
import pytest
from sklearn.base import BaseEstimator, TransformerMixin
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

from idunno.features.notebook.client.fitted import FittedObject

if TYPE_CHECKING:
    from pandas import DataFrame

X = pd.DataFrame({"size": [1.0, 2, 4]})


def double(table: DataFrame) -> DataFrame:
    return table * 2


class Doubler(TransformerMixin, BaseEstimator):
    last: DataFrame | None = None

    def fit(self, table: DataFrame, y=None) -> Doubler:
        return self

    def transform(self, table: DataFrame) -> DataFrame:
        return table * 2


@pytest.mark.slow
@pytest.mark.parametrize("step", [FunctionTransformer(double), Doubler()], ids=["function", "class"])
def test_it_is_saved_and_left_as_it_was(step, tmp_path):
    model = make_pipeline(step, Ridge()).fit(X, [1, 2, 3])
    FittedObject(model, X, "", {}).save(tmp_path)
    for code in (double, Doubler, Doubler.transform):
        with pytest.raises(NameError):
            annotationlib.get_annotations(code)
    (saved,) = tmp_path.rglob("*.pkl")
    assert pickle.loads(saved.read_bytes()).predict(X).tolist() == model.predict(X).tolist()

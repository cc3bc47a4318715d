# Cells reach a model as its training data spelled them.
# ruff: noqa: F811
from __future__ import annotations

from unicodedata import normalize

import pytest

from tests.support.python_models import serve  # noqa: F401


@pytest.mark.parametrize("marker", [None, "?"])
@pytest.mark.sampled
def test_an_imputer_gets_its_own_marker_for_a_missing_value(tmp_path, serve, marker):
    import joblib
    import pandas as pd
    from sklearn.compose import ColumnTransformer
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder

    table = pd.DataFrame({"plan": pd.Series(["a", "b", marker] * 10, dtype=object), "x": 0.0})
    fill = SimpleImputer(missing_values=marker, strategy="constant", fill_value="none given")
    words = ColumnTransformer([("words", make_pipeline(fill, OneHotEncoder()), ["plan"])], remainder="passthrough")
    joblib.dump(make_pipeline(words, LinearRegression()).fit(table, [10, 20, 90] * 10), tmp_path / "m.joblib")
    served = serve(tmp_path / "m.joblib")
    assert served([{"plan": plan, "x": 0} for plan in ("a", "b", None)]) == pytest.approx([10, 20, 90])
    assert not served.note


@pytest.mark.parametrize("library", ["xgboost", "lightgbm NFC", "lightgbm NFD", "sklearn NFC", "sklearn NFD"])
@pytest.mark.sampled
def test_blanks_and_the_form_of_accents_do_not_make_a_new_category(tmp_path, serve, library):
    import joblib
    import lightgbm
    import pandas as pd
    import xgboost
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder

    name, _, form = library.partition(" ")
    city = normalize(form, "São Paulo") if form else "Santos"  # XGBoost stores only ASCII
    table = pd.DataFrame({"city": pd.Categorical([city, "Rio", "Natal"] * 200)})
    model = {
        "xgboost": xgboost.XGBRegressor(n_estimators=5, enable_categorical=True),
        "lightgbm": lightgbm.LGBMRegressor(n_estimators=5, verbose=-1),
        "sklearn": make_pipeline(OneHotEncoder(handle_unknown="ignore"), LinearRegression()),
    }[name].fit(table, [10, 20, 90] * 200)
    joblib.dump(model, tmp_path / "m.joblib")
    served = serve(tmp_path / "m.joblib")
    rows = [{"city": cell} for cell in (normalize("NFD", city), " Rio", "Natal ", normalize("NFC", city))]
    assert served(rows) == pytest.approx(model.predict(table[:4]))
    assert not served.note


@pytest.mark.slow
def test_categories_behind_a_custom_step_are_respelled_or_reported(tmp_path, serve):
    import joblib
    import pandas as pd
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import FunctionTransformer, OneHotEncoder

    steps = FunctionTransformer(pd.DataFrame.copy), OneHotEncoder(handle_unknown="ignore"), LinearRegression()
    joblib.dump(make_pipeline(*steps).fit(pd.DataFrame({"city": ["São Paulo", "Rio"]}), [1, 3]), tmp_path / "m.joblib")
    served = serve(tmp_path / "m.joblib")
    assert served([{"city": normalize("NFD", "São Paulo")}, {"city": " Rio"}]) == pytest.approx([1, 3])
    assert not served.note
    assert served(b"city\n" + b"Rio\n" * 5_000 + b"Rio \n", "csv")[-1] == pytest.approx(3)
    assert served([{"city": "RIO."}]) == pytest.approx([2])
    assert "RIO." in served.note

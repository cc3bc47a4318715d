"""Columns reach a model in the types of its training, or in those of a typed input."""

# ruff: noqa: F811
from __future__ import annotations

import io
import json
import math

import numpy as np
import pytest

from idunno.client.serving.python_input import open_value
from idunno.gateway.inference.core.request import ModelRoute
from idunno.ipc.inference import BodyRequest
from idunno.models.signature import rules_of
from idunno.plugins.protocols.oip.core.requests import Reader
from tests.support.python_models import Process, serve, write  # noqa: F401
from tests.support.samples.fitted_models import files_of

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]


@pytest.fixture
def deploy(tmp_path, serve):
    def deployed(model, toml=""):
        import joblib

        folder = write(tmp_path / "given", {"model.toml": toml})
        joblib.dump(model, folder / "m.joblib")
        return serve(folder)

    return deployed


def tenths(dtypes="float32"):
    import pandas as pd

    table = pd.DataFrame(np.random.default_rng(0).integers(0, 60, (300, 3)) / 10, columns=["a", "b", "c"])
    return table.astype(dtypes), 10 * table.a + 5 * table.b * table.c


def scaled_trees(scaler, table, target):
    from sklearn import preprocessing
    from sklearn.pipeline import make_pipeline
    from xgboost import XGBRegressor

    return make_pipeline(getattr(preprocessing, scaler)(), XGBRegressor(n_estimators=20, n_jobs=1)).fit(table, target)


def ask(served, body, kind):
    (response,) = Process(served.child.model()).ask(BodyRequest(1, kind, [len(body)], False, 1e12), body)
    return list(map(json.loads, response.values))


def npy(array):
    file = io.BytesIO()
    np.save(file, array)
    return file.getvalue()


@pytest.mark.parametrize("toml", ["", "accelerate = false"])
@pytest.mark.parametrize("scaler", ["StandardScaler", "MinMaxScaler"])
def test_a_typed_input_keeps_its_float_type(deploy, scaler, toml):
    (narrow, target), wide = tenths(), tenths("float64")[0]
    model = scaled_trees(scaler, narrow, target)
    assert not np.allclose(model.predict(narrow), model.predict(wide))
    served = deploy(model, toml)
    route = ModelRoute(
        model="m", version=1, state="deployed", signature=served.signature, digest=rules_of(served.signature)
    )
    for table in (narrow, wide, wide.astype({"b": "float32"}), narrow.assign(c=narrow.c.astype("int8"))):
        expected = pytest.approx(model.predict(table), rel=1e-6)
        assert served(table.to_parquet(), "parquet") == expected
        assert served(npy(table.to_numpy()), "npy") == expected
        assert served(npy(table.to_records(index=False)), "npy") == expected
        file, kind = open_value(table, served.signature)
        assert ask(served, file.read(), kind) == expected
    for table in (narrow, wide) if scaler == "MinMaxScaler" else (narrow,):
        datatype = "FP32" if table is narrow else "FP64"
        columns = [{"name": name, "shape": [300], "data": table[name].tolist()} for name in "cab"]
        for inputs in ([{"name": "input", "shape": [300, 3], "data": table.to_numpy().tolist()}], columns):
            body = json.dumps({"inputs": [one | {"datatype": datatype} for one in inputs]}).encode()
            _, content = Reader(route).read(body, None)
            assert ask(served, content.content, content.kind) == pytest.approx(model.predict(table), rel=1e-6)


def test_both_float_types_are_compiled(deploy):
    narrow, target = tenths()
    served = deploy(scaled_trees("StandardScaler", narrow, target))
    fast = served.child.model().inner.predictor.fast
    assert all(fast({"input": narrow.to_numpy(kind)}) is not None for kind in ("float32", "float64"))


def test_text_formats_get_the_training_type_if_a_step_shows_it(deploy):
    from sklearn.decomposition import PCA
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler
    from xgboost import XGBRegressor

    (narrow, target), wide = tenths(), tenths("float64")[0]
    later = make_pipeline(StandardScaler(), PCA(), XGBRegressor(n_estimators=5, n_jobs=1)).fit(narrow, target)
    for model, table, toml in [
        (scaled_trees("MinMaxScaler", narrow, target), narrow, ""),
        (later, narrow, ""),
        (scaled_trees("StandardScaler", narrow, target), narrow, 'type = "float32"'),
        (scaled_trees("MinMaxScaler", wide, target), wide, ""),
    ]:
        served = deploy(model, toml)
        assert served(wide.to_csv(index=False), "csv") == pytest.approx(model.predict(table), rel=1e-6)
        assert served(wide.to_dict("records")) == pytest.approx(model.predict(table), rel=1e-6)


def encoded(cells, values, **settings):
    """A model that returns the value of each category, and their mean for any other."""
    import pandas as pd
    from sklearn.compose import make_column_transformer
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder

    words = make_column_transformer((OneHotEncoder(handle_unknown="ignore"), ["c"]), remainder="passthrough")
    table = pd.DataFrame({"c": pd.Series(cells * 2, **settings), "x": 0.0})
    return make_pipeline(words, LinearRegression()).fit(table, values * 2)


def rows(*cells):
    return [{"c": cell, "x": 0} for cell in cells]


def csv(*cells):
    return "c,x\n" + "".join(f"{cell},0\n" for cell in cells)


@pytest.mark.parametrize("null", [math.nan, None])  # with None, the signature has no typed inputs
def test_the_empty_string_and_null_are_one_only_in_text_files(deploy, null):
    import pandas as pd

    served = deploy(encoded(["a", "", null, "NA"], [0, 10, 30, 60], dtype=object))
    table, workbook = pd.DataFrame(rows("a", "", None, "NA", "null")), io.BytesIO()
    for kind, content in files_of(table).items():
        expected = [0, 30, 30, 60, 30] if kind == "csv" else [0, 10, 30, 60, 25]
        assert served(content, kind) == pytest.approx(expected, abs=1e-6), kind
        assert ask(served, content, kind) == pytest.approx(expected, abs=1e-6), kind
    table.to_excel(workbook, index=False)
    assert served(workbook.getvalue(), "sheet") == pytest.approx([0, 30, 30, 60, 30], abs=1e-6)


def test_an_empty_cell_is_the_empty_string_for_a_model_that_knows_no_null(deploy):
    served = deploy(encoded(["a", ""], [0, 10]))
    assert served(csv("", "a"), "csv") == pytest.approx([10, 0], abs=1e-6)
    assert served(rows("", None)) == pytest.approx([10, 5])


def test_a_python_model_gets_the_empty_string_apart_from_null(serve):
    code = "import pandas as pd\ndef predict(batch: pd.DataFrame): return batch.c.isna()"
    served = serve(code, "[[inputs]]\nname = 'c'\ntype = 'text'\n[[inputs]]\nname = 'x'\ntype = 'float64'")
    assert served(rows("a", "", None)) == [False, False, True]
    assert served(csv("a", ""), "csv") == [False, True]


def test_a_cell_finds_the_only_category_with_its_value(deploy):
    served = deploy(encoded(["1.1", "1.10", "2", "True", "0.5"], [10, 20, 30, 40, 50]))
    assert served(csv("1.1", "1.10", "2.0", "TRUE", "0.50"), "csv") == pytest.approx([10, 20, 30, 40, 50])
    assert served(rows("1.10", 2, 2.0, "2.0", True, 0.5)) == pytest.approx([20, 30, 30, 30, 40, 50])
    assert not served.note
    good, ambiguous = served(rows("1.1", 1.1))
    assert good == pytest.approx(10)
    assert "'1.1', '1.10'" in ambiguous
    for new in (served(rows("0.50")), served(csv("02"), "csv"), served(csv("1.100"), "csv")):
        assert new == pytest.approx([30])  # the mean
        assert "new to the model" in served.note


def test_text_behind_a_custom_step_is_read_as_text_unless_the_step_makes_it(deploy, tmp_path):
    import pandas as pd
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import FunctionTransformer

    model = encoded(["1", "1.0", "3"], [10, 20, 60])
    for step, cells in [
        (FunctionTransformer(pd.DataFrame.copy), ["1", "1.0", "3"]),
        (FunctionTransformer(pd.DataFrame.eval, kw_args={"expr": "c = (c // 10).astype('str')"}), [10, 30, 30]),
        (FunctionTransformer(pd.DataFrame.eval, kw_args={"expr": "x = c * 2\nc = c.astype('str')"}), [1, 3, 3]),
    ]:
        table = pd.DataFrame(rows(*cells))
        pipeline = make_pipeline(step.fit(table), model)
        assert deploy(pipeline)(csv(*cells), "csv") == pytest.approx(pipeline.predict(table))


def test_large_integer_categories_stay_exact_beside_nulls_and_floats_are_refused(deploy):
    import pandas as pd

    first = 2**53
    served = deploy(encoded([first + n for n in range(3)], [0, 10, 50]))
    assert served.signature.execution.startswith("compiled")
    table = pd.DataFrame({"c": pd.Categorical.from_codes([1, -1, 0, 2], [first + n for n in range(3)]), "x": 0.0})
    for kind, content in files_of(table).items():
        assert served(content, kind) == pytest.approx([10, 20, 0, 50], abs=1e-6), kind
    with pytest.raises(ValueError, match="rounded"):
        served(rows(float(first)))


@pytest.mark.parametrize("unit", ["ns", "us"])
def test_dates_as_categories(deploy, unit):
    import pandas as pd

    served = deploy(encoded(["2026-03-01", "2026-03-02"], [0, 10], dtype=f"datetime64[{unit}]"))
    table = pd.DataFrame(rows("2026-03-02", "2026-03-01"))
    assert served(table.to_csv(index=False), "csv") == pytest.approx([10, 0], abs=1e-6)
    assert served(table.astype({"c": "datetime64[ns]"}).to_parquet(), "parquet") == pytest.approx([10, 0], abs=1e-6)


def test_encoders_of_other_libraries_get_text(deploy):
    import pandas as pd
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline

    counting, engine = pytest.importorskip("category_encoders"), pytest.importorskip("feature_engine.encoding")
    table = pd.DataFrame(rows("10115", "10115", "1.10", "1.1"))
    for encoder in (counting.TargetEncoder(), counting.LeaveOneOutEncoder(), engine.OneHotEncoder()):
        model = make_pipeline(encoder, LinearRegression()).fit(table, [1, 1, 5, 9])
        assert deploy(model)(table.to_csv(index=False), "csv") == pytest.approx(model.predict(table))


def test_names_given_to_a_booster_do_not_turn_dataframes_on(deploy):
    from lightgbm import LGBMRegressor
    from sklearn.impute import SimpleImputer
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import FunctionTransformer, StandardScaler

    table, target = tenths("float64")
    steps = SimpleImputer(), FunctionTransformer(np.ndarray.round), StandardScaler(), LGBMRegressor(verbose=-1)
    model = make_pipeline(*steps).fit(table, target, lgbmregressor__feature_name=[*"xyz"])
    assert deploy(model)(table.to_csv(index=False), "csv") == pytest.approx(model.predict(table))


def test_a_model_without_names_gets_its_categories_by_position(deploy):
    from sklearn.compose import make_column_transformer
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder

    array = np.array([[0.0, "1.1"], [0.0, "1.10"]] * 2, object)
    model = make_pipeline(make_column_transformer((OneHotEncoder(), [1]), remainder="passthrough"), LinearRegression())
    served = deploy(model.fit(array, [10, 20] * 2))
    assert served("x,c\n0.5,1.10\n0.5,1.1\n", "csv") == pytest.approx([20, 10])
    assert served([[0.5, "1.10"]]) == pytest.approx([20])


def test_a_global_setting_for_dataframes_is_restored(deploy):
    import sklearn
    from sklearn.calibration import CalibratedClassifierCV
    from sklearn.compose import make_column_transformer
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    table, target = tenths("float64")
    scale = make_column_transformer((StandardScaler(), ["b"]), remainder="passthrough")
    pipeline = make_pipeline(SimpleImputer(), scale, LogisticRegression())
    for model in (pipeline, CalibratedClassifierCV(pipeline, cv=2)):
        with sklearn.config_context(transform_output="pandas"):
            expected = model.fit(table, target > 60).predict_proba(table)
        found = deploy(model)(table.to_csv(index=False), "csv")
        np.testing.assert_allclose([row["probabilities"] for row in found], expected, atol=1e-9)
    assert sklearn.get_config()["transform_output"] == "default"


def test_columns_that_are_named_like_those_of_an_array_still_show_that_setting(deploy):
    import sklearn
    from sklearn.compose import make_column_transformer
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    table, target = tenths("float64")
    table.columns = [f"x{at}" for at in range(table.shape[1])]
    scale = make_column_transformer(
        (StandardScaler(), ["x0"]), remainder="passthrough", verbose_feature_names_out=False
    )
    model = make_pipeline(SimpleImputer(), scale, LinearRegression())
    with sklearn.config_context(transform_output="pandas"):
        expected = model.fit(table, target).predict(table)
    assert deploy(model)(table.to_csv(index=False), "csv") == pytest.approx(expected)


def test_feature_engine_gets_an_array_again_although_it_has_names(deploy):
    from sklearn.ensemble import VotingRegressor
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline, make_union

    outliers = pytest.importorskip("feature_engine.outliers")
    table, target = tenths("float64")
    for steps in (
        [outliers.Winsorizer(), LinearRegression()],
        [make_union(outliers.Winsorizer()), LinearRegression()],
        [VotingRegressor([("one", make_pipeline(outliers.Winsorizer(), LinearRegression()))])],
    ):
        model = make_pipeline(SimpleImputer(), *steps).fit(table, target)
        assert deploy(model)(table.to_csv(index=False), "csv") == pytest.approx(model.predict(table))


def test_a_formula_gets_its_variables_by_name(deploy):
    import pandas as pd

    formulas = pytest.importorskip("statsmodels.formula.api")
    table = pd.DataFrame({"log": 0, "release": ["1.1", "1.10", "2"] * 9, "floor area": np.arange(1.0, 28), "n": 2})
    table["price"] = table["floor area"] + table.release.map({"1.1": 10, "1.10": 20, "2": 50})
    model = formulas.ols("price ~ np.log(Q('floor area')) + C(release) + I(n ** 2)", table).fit()
    served = deploy(model)
    assert served.signature.inputs[0].columns == ("release", "floor area", "n")
    assert served(table.drop(columns="price").to_csv(index=False), "csv") == pytest.approx(model.predict(table))


def test_the_form_of_the_signature_is_the_released_one(deploy):
    """Clients of the Open Inference Protocol are written against it."""
    import pandas as pd
    from sklearn.calibration import CalibratedClassifierCV
    from sklearn.compose import make_column_transformer
    from sklearn.ensemble import HistGradientBoostingClassifier
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import FunctionTransformer, OneHotEncoder
    from xgboost import XGBClassifier

    table = pd.DataFrame({"c": pd.Categorical(["a", "b"] * 6), "x": np.arange(12.0), "y": 1.0})
    trees = XGBClassifier(n_estimators=1, enable_categorical=True)
    words = make_column_transformer((OneHotEncoder(), ["c"]), (SimpleImputer(), ["x"]))
    for model, columns, inputs in [
        (trees, "cxy", "c text, x float64, y float64"),
        (make_pipeline(words, trees), "cxy", "c text, x float64"),
        (CalibratedClassifierCV(LogisticRegression(), cv=2), "xy", "input float64"),
        (make_pipeline(SimpleImputer(), FunctionTransformer(np.abs), trees), "xy", "input float64"),
        (CalibratedClassifierCV(trees, cv=2), "xy", "table json"),
        (HistGradientBoostingClassifier(max_iter=1), "cx", "table json"),
    ]:
        signature = deploy(model.fit(table[list(columns)], [0, 1] * 6)).signature
        assert ", ".join(f"{spec.name} {spec.type}" for spec in signature.inputs) == inputs

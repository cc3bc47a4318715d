"""What is particular to LightGBM's categories, to CatBoost, and to the pickles of old releases."""

# ruff: noqa: F811
from __future__ import annotations

import json
import math
import pickle
import re

import numpy as np
import pytest
from msgspec.structs import replace

import idunno
from idunno.models import model_toml
from idunno.models.kinds import find_model
from idunno.models.requirements import RELAX
from idunno.plugins.runtimes.sklearn.find import requirements
from idunno.plugins.runtimes.tabular import boosters
from idunno.runner.load import load_model
from tests.support.python_models import Process, serve, write  # noqa: F401
from tests.support.samples.fitted_models import files_of, records_of

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]


def store_and_size(sizes, *, is_natural=False, used=3):
    """Both readings of a model with one list of categories and two columns of small integers."""
    import lightgbm
    import pandas as pd

    store, size = np.random.default_rng(0).integers(0, [[3], [used]], (2, 200))
    if is_natural:
        table, named = pd.DataFrame({"store": pd.Categorical.from_codes(store, sizes), "size": size}), "auto"
    else:
        table = pd.DataFrame({"store": store, "size": pd.Categorical.from_codes(size, sizes, ordered=True)})
        named = ["store"]
    rows = lightgbm.Dataset(table, store * 10 + size, categorical_feature=named)
    return lightgbm.train({"verbose": -1, "num_threads": 1, "min_data_per_group": 1}, rows, 10), table


@pytest.mark.parametrize("is_natural", [True, False])
@pytest.mark.parametrize("sizes", [[10, 20, 30], ["s", "m", "l"], [10, 20, 30, 40], [0, 1, 2]])
def test_the_cells_show_which_column_has_lightgbms_categories(tmp_path, serve, sizes, is_natural):
    booster, table = store_and_size(sizes, is_natural=is_natural)
    booster.save_model(tmp_path / "m.txt")
    served = serve(tmp_path / "m.txt")
    assert served.signature.execution.startswith("compiled")
    table = table[:20].mask(np.random.default_rng(1).random((20, 2)) < 0.2)
    expected = booster.predict(table)
    for kind, content in files_of(table).items():
        assert served(content, kind) == pytest.approx(expected), kind
        assert not served.note
    alone = [Process(served.child.model())(row)[0][0] for row in records_of(table)]
    assert alone == pytest.approx(expected)


@pytest.mark.parametrize("shape", ["flags among words", "an unused category"])
def test_usual_tables_of_lightgbm_keep_their_typed_inputs(tmp_path, serve, shape):
    import lightgbm
    import pandas as pd

    codes = np.random.default_rng(0).integers(0, [[2], [2], [3], [4]], (4, 200))
    columns = {"senior": codes[0], "partner": pd.Categorical.from_codes(codes[1], ["no", "yes"])}
    columns["lines"] = pd.Categorical.from_codes(codes[2], ["no", "unknown", "yes"])
    if shape == "an unused category":
        columns = {"size": pd.Categorical.from_codes(codes[2], [*"SMLX"], ordered=True), "rooms": codes[3]}
    table = pd.DataFrame(columns)
    booster = lightgbm.train({"verbose": -1, "num_threads": 1}, lightgbm.Dataset(table, [1, 2, 4, 8] @ codes), 10)
    booster.save_model(tmp_path / "m.txt")
    served = serve(tmp_path / "m.txt")
    assert [spec.name for spec in served.signature.inputs] == list(table)
    for kind, content in files_of(table).items():
        assert served(content, kind) == pytest.approx(booster.predict(table)), kind


def test_a_large_price_does_not_make_lightgbms_column_float32(tmp_path, serve):
    import lightgbm

    for kind, precision in (("float64", ""), ("float32", "float32")):
        rows = np.array([[0.1], [1234567.25]] * 30, kind)
        lightgbm.train({"verbose": -1}, lightgbm.Dataset(rows, np.arange(60) % 2), 1).save_model(tmp_path / "m.txt")
        assert serve(tmp_path / "m.txt").signature.training.precision == precision


@pytest.mark.parametrize("is_natural", [True, False])
def test_if_no_cell_can_show_it_model_toml_must(tmp_path, serve, is_natural):
    booster, table = store_and_size([1, 2, 3], is_natural=is_natural)
    booster.save_model(tmp_path / "m.txt")
    with pytest.raises(ValueError, match=r"model\.toml.*categories = \["):
        serve(tmp_path / "m.txt")
    for wrong in ('["store", "size"]', '["shop"]'):
        write(tmp_path, {"m.toml": f"categories = {wrong}"})
        with pytest.raises(ValueError, match=r"model\.toml: categories"):
            serve(tmp_path / "m.txt")
    write(tmp_path, {"m.toml": f'categories = ["{"store" if is_natural else "size"}"]'})
    served = serve(tmp_path / "m.txt")
    assert served(records_of(table)) == pytest.approx(booster.predict(table))
    assert model_toml.read(model_toml.write(served.signature).encode()).categories == served.signature.categories
    if is_natural:  # as a release without that setting has deployed it
        (served.work / "model" / "model.toml").unlink()
        stored = replace(served.signature, categories=(), training=None, nulls=False)
        earlier = Process(load_model("lightgbm", str(served.work / "model"), 1, stored))
        assert earlier(records_of(table))[0] == pytest.approx(booster.predict(table))


def test_a_wrapped_model_in_doubt_takes_only_a_table_that_has_its_categoricals(tmp_path, serve, monkeypatch):
    import pandas as pd
    from sklearn.ensemble import VotingRegressor
    from xgboost import XGBRegressor

    monkeypatch.setattr(boosters, "_XGBOOST_UTF8", [math.inf])  # as if the installed release were older
    table = pd.DataFrame({"city": pd.Categorical(["Zürich", "Bern"] * 10), "x": 1.0})
    model = VotingRegressor([("trees", XGBRegressor(n_estimators=2, enable_categorical=True))]).fit(table, [1, 5] * 10)
    served = serve(write(tmp_path / "given", {"m.pkl": pickle.dumps(model)}))
    assert served(table.to_parquet(), "parquet") == pytest.approx(model.predict(table))
    with pytest.raises(ValueError, match="ASCII"):
        served(table.to_csv(index=False), "csv")


@pytest.mark.parametrize("accelerate", ["true", "false"])
@pytest.mark.parametrize("name", ["m.pkl", "m.ubj", "booster.json"])
def test_xgboost_takes_categories_outside_ascii(tmp_path, serve, name, accelerate):
    import pandas as pd
    from xgboost import XGBRegressor

    table = pd.DataFrame({"city": pd.Categorical(["Köln", "東京", "Ulm", "Łódź", None] * 5), "x": 1.0})
    model = XGBRegressor(n_estimators=3, enable_categorical=True).fit(table, np.arange(25) % 5)
    folder = write(tmp_path / "given", {"model.toml": f"accelerate = {accelerate}"})
    if name == "m.pkl":
        (folder / name).write_bytes(pickle.dumps(model))
    else:
        (model if name == "m.ubj" else model.get_booster()).save_model(folder / name)
    served, expected = serve(folder), model.predict(table).tolist()
    assert served.signature.execution.startswith("compiled") == (accelerate == "true")
    assert served(table.to_csv(index=False), "csv") == pytest.approx(expected)
    assert [served([row])[0] for row in records_of(table[:5])] == pytest.approx(expected[:5])


@pytest.mark.parametrize("name", ["estimator", "booster"])
def test_xgboost_categories_that_an_earlier_release_has_shifted_are_refused(tmp_path, serve, name):
    import pandas as pd
    from xgboost import XGBRegressor

    model = XGBRegressor(n_estimators=2, enable_categorical=True)
    model.fit(pd.DataFrame({"city": pd.Categorical(["Köl", "nUl"] * 10)}), [1, 5] * 10)  # of Köln and Ulm
    (model if name == "estimator" else model.get_booster()).save_model(file := tmp_path / "m.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {"version": [3, 2, 0]}))
    with pytest.raises(ValueError, match="categories of city damaged"):
        serve(file)


def test_xgboost_categories_that_are_cut_within_a_letter_are_refused(tmp_path, serve):
    import pandas as pd
    from xgboost import XGBRegressor

    table = pd.DataFrame({"city": pd.Categorical(["Tromsø", "Ulm"] * 10)})
    file = tmp_path / "m.json"
    XGBRegressor(n_estimators=2, enable_categorical=True).fit(table, [1, 5] * 10).save_model(file)
    file.write_text(file.read_text().replace('"offsets":[0,7,10]', '"offsets":[0,6,10]'))
    with pytest.raises(ValueError, match="categories of city damaged"):
        serve(file)


def test_xgboost_gets_integer_categories_in_their_own_type(tmp_path, serve):
    import pandas as pd
    from xgboost import XGBRegressor

    table = pd.DataFrame({"shop": pd.Categorical(np.array([7, 3] * 10, "int32")), "x": 1.0})
    model = XGBRegressor(n_estimators=2, enable_categorical=True).fit(table, [1, 5] * 10)
    served = serve(write(tmp_path / "given", {"m.pkl": pickle.dumps(model), "model.toml": "accelerate = false"}))
    assert served(table.to_csv(index=False), "csv") == pytest.approx(model.predict(table))


def test_xgboost_takes_the_codes_of_an_encoder_as_categories(tmp_path, serve):
    import pandas as pd
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OrdinalEncoder
    from xgboost import XGBRegressor

    table, trees = pd.DataFrame({"city": ["Oslo", "Lima"] * 10}), XGBRegressor(n_estimators=2, feature_types=["c"])
    model = make_pipeline(OrdinalEncoder().set_output(transform="pandas"), trees).fit(table, [1, 5] * 10)
    served = serve(write(tmp_path / "given", {"m.pkl": pickle.dumps(model)}))
    assert served(records_of(table)) == pytest.approx(model.predict(table))


def catboost_model(name, **settings):
    import catboost

    return getattr(catboost, name)(20, verbose=0, thread_count=1, allow_writing_files=False, **settings)


@pytest.mark.parametrize(
    ("name", "loss"),
    [
        ("CatBoostClassifier", "Logloss"),
        ("CatBoostClassifier", "MultiClass"),
        ("CatBoostRegressor", "RMSE"),
        ("CatBoostRegressor", "Poisson"),
    ],
)
def test_a_catboost_file_predicts_like_the_class_that_saved_it(tmp_path, serve, name, loss):
    rows = np.random.default_rng(0).normal(size=(50, 3))
    target = np.digitize(rows[:, 0], [0] if loss == "Logloss" else [-0.5, 0.5])
    is_classifier = name.endswith("Classifier")
    model = catboost_model(name, loss_function=loss).fit(rows, np.array([*"abc"])[target] if is_classifier else target)
    model.save_model(tmp_path / "m.bin")
    assert find_model(tmp_path / "m.bin", "").runtime == "catboost"
    for path in (tmp_path / "m.bin", write(tmp_path / "pickled", {"m.pkl": pickle.dumps(model)})):
        served = serve(path)
        found = served(rows.tolist())
        assert (served.signature.inputs[0].shape, served.signature.merged) == ((None, 3), True)
        if is_classifier:
            assert [row["label"] for row in found] == model.predict(rows).reshape(-1).tolist()
            np.testing.assert_allclose([row["probabilities"] for row in found], model.predict_proba(rows))
        else:
            assert found == pytest.approx(model.predict(rows))


@pytest.mark.parametrize("losses", [["Logloss"] * 2, ["MultiClass"] * 2, ["Poisson"] * 2, ["RMSE", "MAE"]], ids=str)
def test_a_sum_of_catboost_models_is_compiled(tmp_path, losses):
    import catboost

    rows = np.random.default_rng(0).normal(size=(50, 3))
    target = np.digitize(rows[:, 0], [0] if "Logloss" in losses else [-0.5, 0.5])
    is_classifier = losses[0] in ("Logloss", "MultiClass")
    name = "CatBoostClassifier" if is_classifier else "CatBoostRegressor"
    folds = [catboost_model(name, loss_function=loss).fit(rows[at::2], target[at::2]) for at, loss in enumerate(losses)]
    model = catboost.sum_models(folds, [0.7, 0.3])
    model.save_model(tmp_path / "m.cbm")
    loaded = idunno.load(tmp_path / "m.cbm")
    found = loaded.predict(rows)
    assert loaded.execution.startswith("compiled")
    if is_classifier:
        assert found["label"].tolist() == model.predict(rows, "Class").reshape(-1).tolist()
        np.testing.assert_allclose(found["probabilities"], model.predict(rows, "Probability"))
    else:
        np.testing.assert_array_equal(found, model.predict(rows))


@pytest.mark.parametrize("classes", [{"classes_count": 5}, {"class_names": [4, 3, 2, 1, 0]}], ids=str)
def test_catboost_with_classes_that_it_never_saw_stays_with_its_library(tmp_path, classes):
    rows = np.random.default_rng(0).normal(size=(50, 3))
    model = catboost_model("CatBoostClassifier", **classes).fit(rows, 2 * np.digitize(rows[:, 0], [-0.5, 0.5]))
    model.save_model(tmp_path / "m.cbm")
    loaded = idunno.load(tmp_path / "m.cbm")
    assert re.match("by its library.*classes", loaded.execution)
    assert loaded.predict(rows)["label"].tolist() == model.predict(rows).reshape(-1).tolist()


@pytest.mark.parametrize("is_rounded", [False, True])
def test_lightgbm_gets_large_integers_as_from_a_dataframe_unless_its_type_is_float32(tmp_path, is_rounded):
    import lightgbm
    import pandas as pd

    rows = 2**30 + np.arange(400).reshape(-1, 2)
    model = lightgbm.train({"verbose": -1}, lightgbm.Dataset(rows.astype(float), np.arange(200)), 3)
    of_array, of_frame = model.predict(rows), model.predict(pd.DataFrame(rows))
    assert (of_array != of_frame).any()
    write(tmp_path / "m", {"m.txt": model.model_to_string(), "model.toml": 'type = "float32"' * is_rounded})
    np.testing.assert_array_equal(idunno.load(tmp_path / "m").predict(rows), of_array if is_rounded else of_frame)


@pytest.mark.parametrize("flags", [[True, False], ["True", "False"]])
def test_catboost_gets_booleans_as_they_were_spelled_and_rejects_null(tmp_path, serve, flags):
    import pandas as pd

    table = pd.DataFrame({"paid": flags * 20, "zip": ["01067", "1067", "NA", ""] * 10})
    model = catboost_model("CatBoostRegressor", cat_features=["paid", "zip"], one_hot_max_size=4, learning_rate=0.5)
    model.fit(table, [1, 20, 5, 40] * 10).save_model(tmp_path / "m.cbm")
    served = serve(tmp_path / "m.cbm")
    assert served(table.to_csv(index=False), "csv") == pytest.approx(model.predict(table))
    spelled = "0.0" if flags[0] is True else "FALSE"
    assert served(f"paid,zip\n{spelled},1067\n", "csv") == pytest.approx(model.predict(table)[1:2])
    good, null = served([{"paid": False, "zip": 1067}, {"paid": True, "zip": None}])
    assert good == pytest.approx(model.predict(table)[1])
    assert "cat_feature" in null


XGBOOST_1_5 = b' xgboost.sklearn {"version":[1,5,2]}'
XGBOOST_2_1 = b" xgboost.core version[#L\0\0\0\0\0\0\0\x03i\x02i\x01i\x01"
LIGHTGBM_3 = b"lightgbm.sklearn tree\nversion=v3\n"


@pytest.mark.parametrize(
    ("content", "needed", "unwanted"),
    [
        (XGBOOST_1_5, ["xgboost==1.5.2", "scikit-learn<1.6", "setuptools<82", "pandas<2", "numpy<2"], []),
        (XGBOOST_2_1, ["xgboost==2.1.1", "scikit-learn<1.6"], ["numpy<2"]),
        (LIGHTGBM_3, ["lightgbm==3.*", "scikit-learn<1.6", "numpy<2"], []),
        (LIGHTGBM_3 + b"sklearn.base _sklearn_version 1.5.2", ["scikit-learn==1.5.2"], ["scikit-learn<1.6"]),
        (LIGHTGBM_3.replace(b"v3", b"v4"), ["lightgbm==4.*", "scikit-learn"], ["scikit-learn<1.6"]),
        (b"statsmodels.base", ["statsmodels"], []),
    ],
)
def test_a_pickle_gets_the_releases_that_saved_it(tmp_path, content, needed, unwanted):
    found = [line.partition(" ;")[0] for line in requirements(write(tmp_path, {"m.pkl": content}) / "m.pkl")]
    assert set(needed) <= set(found)
    assert not set(unwanted) & set(found)


def test_a_library_without_a_recorded_release_is_named(tmp_path):
    write(tmp_path, {"m.pkl": b"sklearn.base _sklearn_version 1.5.2 imblearn.pipeline"})
    (note,) = find_model(tmp_path / "m.pkl", "").notes
    assert "imbalanced-learn" in note
    assert "scikit-learn" not in note


def test_a_failure_names_the_saved_and_the_installed_release(tmp_path, serve):
    import lightgbm

    rows = np.random.default_rng(0).normal(size=(40, 2))
    model = lightgbm.LGBMRegressor(n_estimators=1, verbose=-1).fit(rows, rows[:, 0])
    model._n_classes = None  # as in LightGBM 3
    files = {"m.pkl": pickle.dumps(model).replace(b"version=v4", b"version=v3"), "requirements.txt": RELAX}
    served = serve(write(tmp_path / "given", files), is_checked=True)
    with pytest.raises(ValueError, match=f"every row fails.*lightgbm 3.*, but {lightgbm.__version__}") as caught:
        served(rows.tolist())
    assert "model.py" not in str(caught.value)


def test_a_native_stack_trace_is_cut(tmp_path, serve):
    with pytest.raises(ValueError, match="XGBoostError") as caught:
        serve(write(tmp_path / "given", {"m.json": '{"learner": {}}'}))
    assert not re.search(r"\[bt\]|\.cc:\d", str(caught.value))

# Holds every compiled model against its library: on and beside its thresholds, with missing values
# and unknown categories, and at every batch size. The rows are made here, not by the compiler.
# ruff: noqa: F811
from __future__ import annotations

import json
import re

import numpy as np
import pytest
from msgspec import structs

from idunno.runner.load import load_model
from idunno.runtimes.trees import library
from tests.support.python_models import serve, write  # noqa: F401
from tests.support.samples.compiled_models import (
    NUMBERS,
    WORDS,
    deploy,  # noqa: F401
    hold,
    make,
    methods,
    training,
    with_gaps,
)

pytestmark = pytest.mark.filterwarnings("ignore")


def thresholds(model):
    """Each split's column and threshold, by the library's public description."""
    if hasattr(model, "get_booster") or hasattr(model, "get_dump"):
        booster = model.get_booster() if hasattr(model, "get_booster") else model
        found = re.findall(r"\[(\w+)<([^\]]+)\]", "".join(booster.get_dump()))
        return [(name, float(np.float32(value))) for name, value in found]
    if hasattr(model, "booster_") or hasattr(model, "trees_to_dataframe"):
        nodes = getattr(model, "booster_", model).trees_to_dataframe().query("decision_type == '<='")
        return list(zip(nodes.split_feature, nodes.threshold, strict=True))
    if hasattr(model, "_predictors"):
        nodes = np.concatenate([one.nodes for round_ in model._predictors for one in round_])
        return [(NUMBERS[node["feature_idx"]], node["num_threshold"]) for node in nodes if not node["is_leaf"]]
    trees = [one.tree_ for one in np.ravel(getattr(model, "estimators_", [model])) if hasattr(one, "tree_")]
    return [(NUMBERS[at], on) for tree in trees for at, on in zip(tree.feature, tree.threshold, strict=True) if at >= 0]


def around(table, splits):
    """Rows of the table in which a cell is on or beside a threshold, or is a zero."""
    splits = [(name, on) for name, on in splits if abs(on) < 1e30]
    cells = [(name, tiny) for name in NUMBERS for tiny in (0.0, -0.0, 1e-36, -1e-36, 1e-30)]
    for name, on in splits[:: len(splits) // 150 + 1]:
        for exact in (np.float64(on), np.float32(on)):
            cells += [(name, float(np.nextafter(exact, type(exact)(to)))) for to in (-np.inf, exact, np.inf)]
    rows = table.sample(len(cells), replace=True, random_state=0).reset_index(drop=True)
    for name in NUMBERS:
        rows[name] = [value if of == name else old for (of, value), old in zip(cells, rows[name], strict=True)]
    return rows


TREES = [
    *((f"{name}Classifier", "words", {}) for name in ("DecisionTree", "ExtraTree", "ExtraTrees", "RandomForest")),
    *((f"{name}Regressor", "value", {}) for name in ("DecisionTree", "ExtraTree", "ExtraTrees", "RandomForest")),
    ("RandomForestClassifier", "two", {"class_weight": "balanced", "min_samples_leaf": 3}),
    ("RandomForestRegressor", "values", {}),
    *((f"{name}GradientBoostingClassifier", target, {}) for name in ("", "Hist") for target in ("two", "words")),
    ("GradientBoostingClassifier", "two", {"loss": "exponential", "init": "zero"}),
    ("GradientBoostingRegressor", "value", {"loss": "huber"}),
    ("HistGradientBoostingRegressor", "value", {}),
    ("HistGradientBoostingRegressor", "positive", {"loss": "poisson"}),
    ("XGBClassifier", "two", {}),
    ("XGBClassifier", "two", {"n_estimators": 60, "learning_rate": 1, "reg_lambda": 0, "min_child_weight": 0}),
    ("XGBClassifier", "two", {"booster": "dart", "rate_drop": 0.3}),
    ("XGBClassifier", "two", {"tree_method": "exact", "gamma": 3}),
    ("XGBClassifier", "three", {}),
    ("XGBClassifier", "three", {"objective": "multi:softmax", "num_parallel_tree": 2}),
    ("XGBClassifier", "three", {"multi_strategy": "multi_output_tree"}),
    ("XGBRFClassifier", "three", {}),
    ("XGBRFRegressor", "value", {}),
    ("XGBRegressor", "value", {"grow_policy": "lossguide", "max_depth": 0, "max_leaves": 40}),
    ("XGBRegressor", "value", {"gamma": 1e9}),
    ("XGBRegressor", "values", {}),
    *(("XGBRegressor", "positive", {"objective": one}) for one in ("count:poisson", "reg:gamma", "reg:tweedie")),
    *(("XGBRegressor", "two", {"objective": one}) for one in ("reg:logistic", "binary:hinge", "binary:logitraw")),
    *(("LGBMClassifier", target, {}) for target in ("two", "words")),
    ("LGBMClassifier", "three", {"objective": "multiclassova", "zero_as_missing": True}),
    ("LGBMRegressor", "positive", {"objective": "poisson"}),
    *(("CatBoostClassifier", target, {}) for target in ("two", "three")),
    ("CatBoostRegressor", "value", {}),
]
REGRESSORS = """ARDRegression BayesianRidge ElasticNet ElasticNetCV GammaRegressor HuberRegressor Lars Lasso LassoCV
LassoLars LinearRegression LinearSVR PoissonRegressor QuantileRegressor Ridge RidgeCV SGDRegressor TheilSenRegressor
TweedieRegressor"""
CLASSIFIERS = """LinearDiscriminantAnalysis LinearSVC LogisticRegression LogisticRegressionCV Perceptron RidgeClassifier
RidgeClassifierCV SGDClassifier"""
LINEAR = [
    *((name, "positive", {}) for name in REGRESSORS.split()),
    *((name, "values", {}) for name in ("LinearRegression", "MultiTaskElasticNet", "MultiTaskLasso")),
    *((name, target, {}) for name in CLASSIFIERS.split() for target in ("two", "words")),
    *(("SGDClassifier", target, {"loss": "log_loss"}) for target in ("two", "three")),
]


@pytest.mark.parametrize(("name", "target", "settings"), TREES + LINEAR, ids=str)
@pytest.mark.sampled
def test_an_estimator_equals_its_library(deploy, name, target, settings):
    takes_missing = (name, target, settings) in TREES and not name.startswith("Gradient")
    table, values = training(target, missing=takes_missing)
    table = table[NUMBERS]
    model = make(name, **settings).fit(table, values)
    tables = around(table, thresholds(model)), with_gaps(table, NUMBERS)
    hold(deploy(model), methods(model), *tables, accepted=1 + takes_missing)


@pytest.mark.slow
def test_trees_that_never_saw_a_missing_value_route_it_as_their_library_does(deploy):
    table, values = training("two")
    for name in ("RandomForestClassifier", "HistGradientBoostingClassifier", "XGBClassifier", "LGBMClassifier"):
        model = make(name).fit(table[NUMBERS].to_numpy(), values)
        hold(
            deploy(model), lambda rows, model=model: methods(model)(rows.to_numpy()), with_gaps(table[NUMBERS], NUMBERS)
        )


@pytest.mark.parametrize("name", ["XGBClassifier", "LGBMClassifier", "HistGradientBoostingClassifier"])
@pytest.mark.parametrize("target", ["two", "three"])
@pytest.mark.sampled
def test_boosted_trees_with_categories(deploy, name, target):
    import pandas as pd

    table, values = training(target, missing=True)
    table["d"] = table["d"].fillna(0).astype(int)
    types = {column: pd.CategoricalDtype(sorted(table[column].dropna().unique())) for column in (*WORDS, "d")}
    settings = {"X": {"enable_categorical": True}, "L": {"min_data_per_group": 5, "cat_smooth": 1}, "H": {}}[name[0]]
    model = make(name, **settings).fit(table.astype(types), values)

    def by_library(rows):
        known = {column: rows[column].where(rows[column].isin(one.categories)) for column, one in types.items()}
        return methods(model)(rows.assign(**known).astype(types))

    near = around(table, [] if name[0] == "H" else thresholds(model)).assign(d=1)
    unknown = table.assign(city="Oslo"), table.assign(d=77)
    hold(
        deploy(model), by_library, near, with_gaps(table, table.columns), *unknown, accepted=2 if name[0] == "X" else 4
    )


def pipeline(numbers, words, last, **settings):
    from sklearn.compose import ColumnTransformer
    from sklearn.pipeline import make_pipeline

    parts = [("numbers", make_pipeline(*numbers), ["c", "a", "b"]), ("words", make_pipeline(*words), WORDS)]
    return make_pipeline(ColumnTransformer(parts, **settings), last)


SCALERS = [
    ("StandardScaler", {}),
    ("StandardScaler", {"with_mean": False}),
    ("StandardScaler", {"with_std": False}),
    ("MinMaxScaler", {"feature_range": (-3, 2), "clip": True}),
    ("MaxAbsScaler", {}),
    ("RobustScaler", {}),
    ("RobustScaler", {"with_centering": False}),
]
ENCODERS = [
    ("OneHotEncoder", {}),
    ("OneHotEncoder", {"handle_unknown": "ignore", "sparse_output": False}),
    ("OneHotEncoder", {"handle_unknown": "ignore", "drop": "first"}),
    ("OneHotEncoder", {"handle_unknown": "infrequent_if_exist", "min_frequency": 30}),
    ("OneHotEncoder", {"handle_unknown": "infrequent_if_exist", "max_categories": 3, "drop": "first"}),
    ("OrdinalEncoder", {"encoded_missing_value": -2}),
    ("OrdinalEncoder", {"handle_unknown": "use_encoded_value", "unknown_value": -1, "encoded_missing_value": -2}),
    ("OrdinalEncoder", {"max_categories": 3, "encoded_missing_value": -2}),
]


@pytest.mark.parametrize("last", ["LogisticRegression", "RandomForestClassifier", "XGBClassifier", "LGBMClassifier"])
@pytest.mark.parametrize("case", range(len(ENCODERS)))
@pytest.mark.smoke
@pytest.mark.sampled
@pytest.mark.sampled_in_ci
def test_a_pipeline_equals_its_library(deploy, case, last):
    table, values = training("three", missing=True)
    table["d"] = table["d"].fillna(0)
    (scaler, scaling), (encoder, encoding) = SCALERS[case % len(SCALERS)], ENCODERS[case]
    numbers = [make("SimpleImputer", strategy="median", add_indicator=case % 2 == 0), make(scaler, **scaling)]
    fill = [make("SimpleImputer", strategy=("most_frequent", "constant")[case % 2])] if case % 3 == 0 else []
    settings = {
        "remainder": ("drop", "passthrough")[case % 2],
        "sparse_threshold": (1, 0.3)[case % 4 == 3],
    }
    model = pipeline(numbers, [*fill, make(encoder, **encoding)], make(last), **settings).fit(table, values)
    # A boosted tree's thresholds are values of its training data, scaled.
    near = around(table, [(name, on) for name in NUMBERS for on in table[name].dropna()])
    tables = table, near, with_gaps(table, ["a", "b", "c", *WORDS]), table.assign(city="Oslo"), with_gaps(table, ["d"])
    hold(deploy(model), methods(model), *tables, accepted=3)


@pytest.mark.parametrize(
    ("name", "target", "method", "place"),
    [
        ("XGBClassifier", "two", "sigmoid", "around"),
        ("XGBClassifier", "three", "isotonic", "last"),
        ("XGBClassifier", "three", "sigmoid", "last"),
        ("XGBClassifier", "two", "temperature", "last"),
        ("LGBMClassifier", "two", "isotonic", "frozen"),
        ("LGBMClassifier", "words", "temperature", "around"),
        ("CatBoostClassifier", "two", "sigmoid", "last"),
        ("RandomForestClassifier", "words", "sigmoid", "around"),
        ("RandomForestClassifier", "two", "temperature", "frozen"),
        ("HistGradientBoostingClassifier", "two", "isotonic", "last"),
    ],
)
@pytest.mark.slow
@pytest.mark.sampled_in_ci
def test_trees_under_a_calibrator(deploy, name, target, method, place):
    from sklearn.calibration import CalibratedClassifierCV
    from sklearn.frozen import FrozenEstimator

    def behind_steps(last):
        return pipeline(
            [make("StandardScaler")], [make("OneHotEncoder", handle_unknown="ignore")], last, sparse_threshold=0
        )

    table, values = training(target, missing=True)
    inner = make(name) if place == "last" else behind_steps(make(name))
    inner = FrozenEstimator(inner.fit(table, values)) if place == "frozen" else inner
    model = CalibratedClassifierCV(inner, method=method, cv=2)
    model = (behind_steps(model) if place == "last" else model).fit(table, values)
    hold(deploy(model), methods(model), table, with_gaps(table, table.columns), table.assign(city="Oslo"), accepted=3)


@pytest.mark.slow
def test_a_calibrated_booster_with_categories(deploy):
    from sklearn.calibration import CalibratedClassifierCV

    table, values = training("two")
    table = table.astype(dict.fromkeys(WORDS, "category"))
    model = CalibratedClassifierCV(make("XGBClassifier", enable_categorical=True), cv=2).fit(table, values)
    hold(deploy(model), methods(model), table)


@pytest.mark.slow
def test_without_the_kernel_the_library_serves_and_other_workers_still_compile(deploy, monkeypatch):
    def missing():
        raise library.Missing("it was not built")

    table, values = training("two")
    model, table = make("LGBMClassifier").fit(table[NUMBERS], values), table[NUMBERS][:20]
    with monkeypatch.context() as patched:
        patched.setattr(library, "load", missing)
        served = deploy(model)
        assert deploy(make("LogisticRegression").fit(table, values[:20])).signature.execution.startswith("compiled")
    assert re.fullmatch("by its library.*: it was not built: .*trees.build`", served.signature.execution)
    assert [one["probabilities"] for one in served(table.to_dict("records"))] == model.predict_proba(table).tolist()
    assert load_model("sklearn", str(served.work / "model"), 1, served.signature).inner.predictor.fast is not None


@pytest.mark.slow
def test_encoded_numbers_markers_empty_columns_and_searches(deploy):
    from sklearn.compose import make_column_transformer
    from sklearn.model_selection import GridSearchCV
    from sklearn.pipeline import make_pipeline

    table, values = training("value")
    table = table.assign(c=np.nan, d=table.d.astype(int))
    steps = make_column_transformer(
        (make("OneHotEncoder", handle_unknown="ignore", sparse_output=False), ["d", "plan"]),
        (make("SimpleImputer"), ["b", "c"]),
        (make("SimpleImputer", missing_values=0.0), [0]),
    )
    inner = make_pipeline(steps, "passthrough", make("StandardScaler"), make("Ridge"))
    model = GridSearchCV(inner, {"ridge__alpha": [1, 2]}, cv=2).fit(table, values)
    tables = around(table.assign(c=1.0), []), with_gaps(table, ["b", "d", "plan"]), with_gaps(table, ["a"])
    hold(deploy(model), model.predict, *tables, accepted=2)


@pytest.mark.slow
def test_a_frame_with_the_types_of_the_callers_data(deploy):
    from sklearn.compose import make_column_transformer
    from sklearn.pipeline import make_pipeline

    table, values = training("two")
    table = table.assign(id="x", paid=table.a > 0, city=table.city.str[5:], d=table.d.astype(int))
    encoder = make("OneHotEncoder", handle_unknown="ignore")
    steps = make_column_transformer((encoder, [*WORDS, "paid"]), ("drop", ["id"]), remainder="passthrough")
    model = make_pipeline(steps, make("XGBClassifier")).fit(table, values)
    served = deploy(model)
    assert served.signature.inputs[0].type == "json"
    hold(served, methods(model), table, with_gaps(table, ["a", "plan"]), accepted=2)
    expected = model.predict_proba(table[:9])
    for rows in (
        table,
        table.astype({"city": int}),
        table.astype({"a": "Float64"}),
        table.assign(plan=" " + table.plan),
    ):
        found = served(rows[:9].to_parquet(), "parquet")
        np.testing.assert_allclose([one["probabilities"] for one in found], expected, rtol=1e-6)
    row = table.iloc[0].to_dict()
    assert [str(one)[:5] for one in served([row | {"plan": ["pro"]}, row])] == ["error", "{'lab"]
    with pytest.raises(ValueError, match="could not convert string to float"):
        served([row | {"a": "much"}])


def test_a_frame_with_an_encoder_that_rejects_unknown_categories(deploy):
    from sklearn.compose import make_column_transformer
    from sklearn.pipeline import make_pipeline

    table, values = training("two")
    table = table.assign(paid=table.a > 0)[["a", "plan", "paid"]]
    steps = make_column_transformer((make("OneHotEncoder"), ["plan", "paid"]), (make("SimpleImputer"), ["a"]))
    model = make_pipeline(steps, make("LogisticRegression")).fit(table, values)
    signature = deploy(model).signature
    assert (signature.inputs[0].type, signature.execution[:8]) == ("json", "compiled")
    assert signature.samples == {"plan": min(table.plan.dropna()), "paid": False}


@pytest.mark.slow
def test_many_blocks_of_rows_and_another_method(deploy):
    table, values = training("three")
    model = pipeline([make("StandardScaler")], [make("OneHotEncoder")], make("LinearSVC")).fit(table, values)
    hold(deploy(model, api="decision_function"), model.decision_function, table.sample(40_000, replace=True))


@pytest.mark.slow
def test_files_of_boosters_mlserver_and_mlflow(tmp_path, serve):
    import mlflow
    import xgboost

    table, values = training("two", missing=True)
    table = table[NUMBERS]
    boosted, light, cat = (make(f"{name}Classifier").fit(table, values) for name in ("XGB", "LGBM", "CatBoost"))
    booster = xgboost.train({"objective": "binary:logistic"}, xgboost.DMatrix(table, values), 5)
    boosted.save_model(tmp_path / "classifier.ubj")
    booster.save_model(tmp_path / "booster.json")
    light.booster_.save_model(tmp_path / "light.txt")
    hold(serve(tmp_path / "classifier.ubj"), methods(boosted), table)
    hold(serve(tmp_path / "booster.json"), lambda rows: booster.predict(xgboost.DMatrix(rows)), table)
    hold(serve(tmp_path / "light.txt"), light.booster_.predict, table)
    cat.save_model(str(tmp_path / "cat.cbm"))
    hold(serve(tmp_path / "cat.cbm"), methods(cat), table)

    def mlserver(runtime, name, file):
        settings = json.dumps({"name": "m", "implementation": runtime})
        return serve(write(tmp_path / runtime, {"model-settings.json": settings, name: (tmp_path / file).read_bytes()}))

    def both(rows):
        return {"predict": boosted.predict(rows)[:, None], "predict_proba": boosted.predict_proba(rows)}

    hold(mlserver("mlserver_xgboost.XGBoostModel", "model.ubj", "classifier.ubj"), both, table)
    served = mlserver("mlserver_lightgbm.LightGBMModel", "model.bst", "light.txt")
    hold(served, lambda rows: {"predict": light.booster_.predict(rows)[:, None]}, table)

    mixed = training("two")[0].astype({"d": "int64"})
    linear = pipeline([make("StandardScaler")], [make("OneHotEncoder")], make("LogisticRegression")).fit(mixed, values)
    pickled = {"serialization_format": "cloudpickle"}
    for number, (flavour, model, rows, settings) in enumerate(
        [
            (mlflow.sklearn, linear, mixed, pickled),
            (mlflow.sklearn, linear, mixed, pickled | {"pyfunc_predict_fn": "predict_proba"}),
            (mlflow.xgboost, boosted, table, {}),
            (mlflow.xgboost, booster, table.astype("float32"), {}),
            (mlflow.lightgbm, light.booster_, table, {}),
            (mlflow.catboost, cat, table, {}),
        ]
    ):
        path, signature = tmp_path / f"mlflow-{number}", mlflow.models.infer_signature(rows.dropna())
        flavour.save_model(model, path, signature=signature, pip_requirements=["mlflow"], **settings)
        hold(serve(path), mlflow.pyfunc.load_model(path).predict, rows)


@pytest.mark.slow
def test_the_library_runs_what_is_not_listed_and_the_signature_says_why(deploy):
    from sklearn.pipeline import make_pipeline

    table, values = training("two")
    table = table[NUMBERS].astype({"d": int})
    for model, toml, why in [
        (make("CatBoostClassifier", cat_features=["d"]), "", "with categorical, text or embedding features"),
        (make("SVC"), "", "SVC has no compiled form"),
        (make_pipeline(make("PCA"), make("LogisticRegression")), "", "PCA has no compiled form"),
        (make("LGBMClassifier", linear_tree=True), "", "linear trees have no compiled form"),
        (make("LogisticRegression"), "accelerate = false", "model.toml says accelerate = false"),
    ]:
        served = deploy(model.fit(table, values), toml)
        assert re.fullmatch(f"by its library: .*{why}", served.signature.execution)
        found = served(table[:20].to_dict("records"))
        assert [one["label"] if isinstance(one, dict) else one for one in found] == model.predict(table[:20]).tolist()


def test_nothing_is_compiled_after_a_crash_or_against_the_stored_signature(deploy):
    table, values = training("two")
    folder = str(deploy(make("LogisticRegression").fit(table[NUMBERS], values)).work / "model")
    after_crash = load_model("sklearn", folder, 1, prove=False)
    assert after_crash.signature.execution.startswith("by its library: its process died")
    assert load_model("sklearn", folder, 1, after_crash.signature).inner.predictor.fast is None
    of_a_release = structs.replace(after_crash.signature, execution="")
    assert load_model("sklearn", folder, 1, of_a_release).inner.predictor.fast is not None


@pytest.mark.slow
def test_a_wrong_compiler_fails_the_check(deploy, monkeypatch):
    from dataclasses import replace

    from idunno.plugins.runtimes.compiled import estimators

    def in_32_bits(model, given):
        right = histogram_boosting(model, given)
        return replace(right, score=lambda matrix: right.score(matrix.astype("float32").astype(float)))

    histogram_boosting = estimators.COMPILERS["sklearn.HistGradientBoostingRegressor"]
    monkeypatch.setitem(estimators.COMPILERS, "sklearn.HistGradientBoostingRegressor", in_32_bits)
    table, values = training("value")
    served = deploy(make("HistGradientBoostingRegressor").fit(table[NUMBERS], values))
    assert "failed the check: the output differs in" in served.signature.execution


@pytest.mark.slow
def test_rows_that_the_library_rejects_get_its_error(deploy):
    table, values = training("two")
    model = pipeline([make("StandardScaler")], [make("OneHotEncoder")], make("LogisticRegression")).fit(table, values)
    row = table.drop(columns="d").iloc[0].to_dict()
    good, unknown, missing = deploy(model)([row, row | {"plan": "gold"}, row | {"a": None}])
    assert good["probabilities"] == pytest.approx(model.predict_proba(table[:1])[0])
    assert "unknown categories ['gold']" in unknown
    assert "contains NaN" in missing

"""Contributions equal the library's own, and add up to the raw score."""

from __future__ import annotations

import pickle

import numpy as np
import pandas as pd
import pytest
from msgspec.structs import replace

import idunno
from idunno.base.errors import InvalidArgument
from idunno.models import parameters

ON = {"contributions": True}
_random = np.random.default_rng(0)
NUMBERS = pd.DataFrame(_random.normal(size=(200, 3)).round(2), columns=["age", "spend", "visits"])
TABLE = NUMBERS.assign(plan=pd.Categorical(_random.choice(["basic", "plus", "pro"], 200)))
SCORE = TABLE.age + 2 * (TABLE.plan == "pro") + _random.normal(size=200)
TARGETS = {
    "regression": SCORE,
    "binary": (SCORE > 0.5).astype(int),
    "multiclass": pd.Series(np.digitize(SCORE, [0, 1.5])),
}


def pickled(folder, model):
    (path := folder / "model.pkl").write_bytes(pickle.dumps(model))
    return path


def explained(path, rows):
    """The features, and the values in the libraries' layout: the base value comes last."""
    model, rows = idunno.load(path), rows.to_dict("records") if hasattr(rows, "columns") else rows
    values = []
    for plain, output in zip(model.predict(rows), model.predict(rows, ON), strict=True):
        parts, bases = output.pop("contributions"), output.pop("base_value")
        fields = plain if isinstance(plain, dict) else {"output": plain}
        # Batch sizes follow the clock, and BLAS's last bit depends on them.
        assert output == {name: pytest.approx(value, rel=1e-12) for name, value in fields.items()}
        if not isinstance(bases, dict):
            parts, bases = {"": parts}, {"": bases}
        values.append([[*parts[name].values(), base] for name, base in bases.items()])
    return list(next(iter(parts.values()))), np.array(values)


def assert_close(ours, theirs):
    np.testing.assert_allclose(np.reshape(ours, np.shape(theirs)), theirs, atol=1e-5)


def early_stopped(library, task, folder):
    """The estimator, its native file, its SHAP values and its raw scores."""
    module, target = pytest.importorskip(library), TARGETS[task]
    prefix = {"xgboost": "XGB", "lightgbm": "LGBM", "catboost": "CatBoost"}[library]
    make = getattr(module, prefix + ("Regressor" if task == "regression" else "Classifier"))
    options = {"n_estimators": 30, "learning_rate": 0.7, "early_stopping_rounds": 2, "max_depth": 3}
    training, held = (TABLE[:120], target[:120]), [(TABLE[120:], target[120:])]
    if library == "xgboost":
        model = make(**options, enable_categorical=True, n_jobs=1).fit(*training, eval_set=held, verbose=False)
        model.save_model(path := folder / "model.ubj")
        matrix, rounds = module.DMatrix(TABLE, enable_categorical=True), (0, model.best_iteration + 1)
        shap = model.get_booster().predict(matrix, pred_contribs=True, iteration_range=rounds)
        return model, path, shap, model.predict(TABLE, output_margin=True)
    if library == "lightgbm":
        model = make(**options, verbose=-1, n_jobs=1).fit(*training, eval_X=held[0][0], eval_y=held[0][1])
        model.booster_.save_model(path := folder / "model.txt")
        return model, path, model.predict(TABLE, pred_contrib=True), model.predict(TABLE, raw_score=True)
    model = make(**options, cat_features=["plan"], verbose=0, allow_writing_files=False, thread_count=1)
    model.fit(*training, eval_set=held).save_model(str(path := folder / "model.cbm"))
    shap = model.get_feature_importance(module.Pool(TABLE, cat_features=["plan"]), type="ShapValues")
    return model, path, shap, model.predict(TABLE, prediction_type="RawFormulaVal")


@pytest.mark.parametrize("task", TARGETS)
@pytest.mark.parametrize("library", ["xgboost", "lightgbm", "catboost"])
@pytest.mark.sampled
def test_a_booster_returns_its_own_shap_values(tmp_path, library, task):
    model, native, shap, raw = early_stopped(library, task, tmp_path)
    for path in (native, pickled(tmp_path, model)):
        features, values = explained(path, TABLE[TABLE.columns[::-1]])
        assert features == list(TABLE)
        assert_close(values, shap)
        assert_close(values.sum(axis=2), raw)


@pytest.mark.parametrize("task", TARGETS)
@pytest.mark.sampled
def test_a_linear_pipeline_names_the_features_of_its_last_step(tmp_path, task):
    from sklearn import compose, linear_model, pipeline, preprocessing

    columns = compose.ColumnTransformer(
        [("n", preprocessing.StandardScaler(), ["age"]), ("c", preprocessing.OneHotEncoder(), ["plan"])]
    )
    last = linear_model.Ridge() if task == "regression" else linear_model.LogisticRegression()
    model = pipeline.make_pipeline(columns, last).fit(TABLE, TARGETS[task])
    features, values = explained(pickled(tmp_path, model), TABLE)
    assert features == ["n__age", "c__plan_basic", "c__plan_plus", "c__plan_pro"]
    assert_close(values[:, 0, :-1], columns.transform(TABLE) * np.atleast_2d(last.coef_)[0])
    assert_close(values.sum(axis=2), getattr(model, "decision_function", model.predict)(TABLE))


@pytest.mark.slow
@pytest.mark.parametrize("scaler", ["none", "inside", "outside"])
@pytest.mark.parametrize("wrapper", ["tuned", "fixed", "prefit", "target"])
@pytest.mark.parametrize("library", ["linear", "xgboost", "lightgbm", "catboost"])
@pytest.mark.sampled_in_ci
def test_a_threshold_or_target_wrapper_has_those_of_its_estimator(tmp_path, library, wrapper, scaler):
    import catboost
    import lightgbm
    import xgboost
    from sklearn import compose, linear_model, model_selection, pipeline, preprocessing

    quiet = {"verbose": 0, "allow_writing_files": False, "thread_count": 1}
    classifier, regressor, options = {
        "linear": (linear_model.LogisticRegression, linear_model.Ridge, {}),
        "xgboost": (xgboost.XGBClassifier, xgboost.XGBRegressor, {"n_estimators": 3, "n_jobs": 1}),
        "lightgbm": (lightgbm.LGBMClassifier, lightgbm.LGBMRegressor, {"n_estimators": 3, "n_jobs": 1, "verbose": -1}),
        "catboost": (catboost.CatBoostClassifier, catboost.CatBoostRegressor, {"n_estimators": 3, **quiet}),
    }[library]
    model, target = (regressor if wrapper == "target" else classifier)(**options), TARGETS["binary"]
    scale = preprocessing.StandardScaler().set_output(transform="pandas").fit(NUMBERS)
    rows = scale.transform(NUMBERS) if scaler == "outside" else NUMBERS
    model = pipeline.make_pipeline(scale, model) if scaler == "inside" else model
    if wrapper == "target":
        model = compose.TransformedTargetRegressor(model, func=np.log1p, inverse_func=np.expm1).fit(rows, target)
    elif wrapper == "tuned":
        model = model_selection.TunedThresholdClassifierCV(model, cv=2, thresholds=3).fit(rows, target)
    else:
        model = model_selection.FixedThresholdClassifier(model, threshold=0.3)
        (model.estimator if wrapper == "prefit" else model).fit(rows, target)
    if (wrapper, scaler) == ("prefit", "outside"):
        model.fit(rows, target)  # a pipeline refuses an unfitted last step
    model = pipeline.make_pipeline(scale, model) if scaler == "outside" else model

    features, values = explained(pickled(tmp_path, model), NUMBERS)
    assert features == list(NUMBERS)
    if wrapper == "target":
        assert_close(np.expm1(values.sum(axis=2)), model.predict(NUMBERS))
    else:
        assert_close(1 / (1 + np.exp(-values.sum(axis=2))), model.predict_proba(NUMBERS)[:, 1])


def test_a_rejected_row_leaves_the_others_their_contributions(tmp_path):
    from sklearn.linear_model import Ridge

    model, rows = Ridge().fit(NUMBERS, SCORE), NUMBERS[:3].assign(age=[1.0, np.nan, 3.0])
    found = idunno.load(pickled(tmp_path, model), on_error="column").predict(rows, ON)
    assert_close(found["contributions_age"], rows.age * model.coef_[0])


def test_a_large_vocabulary_shows_only_the_words_of_the_row(tmp_path):
    from sklearn import feature_extraction, linear_model, pipeline

    texts = [" ".join(f"w{at}" for at in range(first, 3000, 2)) for first in (0, 1)]
    model = pipeline.make_pipeline(feature_extraction.text.TfidfVectorizer(), linear_model.LogisticRegression())
    features, values = explained(pickled(tmp_path, model.fit(texts, [0, 1])), ["w1 w3"])
    assert features == ["w1", "w3"]
    assert_close(values.sum(axis=2), model.decision_function(["w1 w3"]))


@pytest.mark.slow
def test_other_models_refuse(tmp_path):
    from lightgbm import LGBMRegressor
    from sklearn import svm, tree

    for model, why in (
        (tree.DecisionTreeClassifier(), "DecisionTreeClassifier"),
        (svm.SVC(kernel="linear"), "SVC"),
        (LGBMRegressor(linear_tree=True, n_estimators=2, verbose=-1, n_jobs=1), "linear trees"),
    ):
        loaded = idunno.load(pickled(tmp_path, model.fit(NUMBERS, TARGETS["multiclass"])))
        with pytest.raises(InvalidArgument, match=f"no contributions.*{why}"):
            loaded.predict([1, 2, 3], ON)
        assert loaded.predict([1, 2, 3], {"contributions": "false"}) == loaded.predict([1, 2, 3])
    stored_earlier = replace(loaded.signature, contributions=None)
    assert parameters.for_model(stored_earlier, ON) == ({}, True)  # its process decides


@pytest.mark.parametrize("stopping", [0, 1])
def test_a_forest_of_lightgbm_adds_up_to_its_prediction(tmp_path, stopping):
    from lightgbm import LGBMRegressor

    model = LGBMRegressor(
        boosting_type="rf", colsample_bytree=0.5, early_stopping_rounds=stopping, verbose=-1, n_jobs=1
    )
    model.fit(NUMBERS[:120], SCORE[:120], eval_X=NUMBERS[120:], eval_y=SCORE[120:])
    assert_close(explained(pickled(tmp_path, model), NUMBERS)[1].sum(axis=2), model.predict(NUMBERS))

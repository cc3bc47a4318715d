"""`offset` in model.toml: outputs equal those of the library when it is given the offsets."""

# ruff: noqa: F811
from __future__ import annotations

import pickle

import numpy as np
import pandas as pd
import pytest

import idunno
from idunno.base.errors import InvalidArgument
from idunno.models import model_toml
from idunno.models.examples import example_or_path
from tests.support.python_models import Process, serve, write  # noqa: F401
from tests.support.samples.fitted_models import files_of, records_of

pytestmark = pytest.mark.filterwarnings("ignore")
LIBRARIES = ["xgboost", "lightgbm", "catboost"]
SETTING = 'offset = "exposure"\n'
_random = np.random.default_rng(0)
NUMBERS = pd.DataFrame(_random.normal(size=(80, 2)).round(2), columns=["age", "power"])
MIXED = NUMBERS.assign(area=pd.Categorical(_random.choice(["city", "land"], 80)))
OFFSETS = _random.uniform(-2, 1, 80).round(2)
CLAIMS = _random.poisson(np.exp(OFFSETS + NUMBERS.power / 2))


def fitted(library, rows, *, is_classifier=False):
    """A model, and its raw scores with the offsets."""
    module, target = __import__(library), (CLAIMS > 0) * 1 if is_classifier else CLAIMS
    if library == "xgboost":
        model = module.XGBClassifier() if is_classifier else module.XGBRegressor(objective="count:poisson")
        model.set_params(n_estimators=3, n_jobs=1, enable_categorical=True).fit(rows, target, base_margin=OFFSETS)
        return model, model.predict(rows, base_margin=OFFSETS, output_margin=True)
    if library == "lightgbm":
        model = module.LGBMClassifier() if is_classifier else module.LGBMRegressor(objective="poisson")
        model.set_params(n_estimators=3, n_jobs=1, verbose=-1).fit(rows, target, init_score=OFFSETS)
        return model, model.predict(rows, raw_score=True) + OFFSETS
    model = module.CatBoostClassifier() if is_classifier else module.CatBoostRegressor(objective="Poisson")
    model.set_params(iterations=3, depth=2, thread_count=1, verbose=0, allow_writing_files=False)
    model.fit(rows, target, baseline=OFFSETS, cat_features=["area"] if rows is MIXED else None)
    return model, model.predict(rows, prediction_type="RawFormulaVal") + OFFSETS


def saved(folder, model, toml=SETTING, *, is_native=False):
    write(folder, {"m.toml": toml, "m.pkl": pickle.dumps(model)})
    if is_native:
        getattr(model, "booster_", model).save_model(str(folder / "m.ubj"))
    return folder / ("m.ubj" if is_native else "m.pkl")


def close(expected):
    return pytest.approx(expected, rel=1e-5, abs=1e-6)


@pytest.mark.parametrize("rows", [NUMBERS, MIXED], ids=["numbers", "mixed"])
@pytest.mark.parametrize("accelerate", ["true", "false"])
@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.sampled
def test_requests_and_jobs_of_a_file_get_their_offsets(tmp_path, serve, library, accelerate, rows):
    model, raw = fitted(library, rows)
    served = serve(saved(tmp_path, model, f"{SETTING}accelerate = {accelerate}", is_native=True))
    has_kernel = accelerate == "true" and not (library == "catboost" and rows is MIXED)
    assert served.signature.execution.startswith("compiled") == has_kernel, served.signature.execution
    table = rows.assign(exposure=OFFSETS).iloc[:, ::-1]
    for kind, content in files_of(table).items():
        assert served(content, kind) == close(np.exp(raw)), kind
    first, second = records_of(table[:2])
    assert Process(served.child.model())(first)[0] == close(np.exp(raw[:1]))
    lacking, whole = served([first | {"exposure": None}, second])
    assert "exposure is missing" in lacking
    assert whole == close(np.exp(raw[1]))
    with pytest.raises(ValueError, match="exposure"):
        served(rows.to_csv(index=False), "csv")


@pytest.mark.parametrize("accelerate", ["true", "false"])
@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.sampled
def test_a_pipeline_has_its_offset_in_labels_probabilities_and_contributions(tmp_path, library, accelerate):
    from sklearn.compose import make_column_transformer
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder

    encoder = make_column_transformer((OneHotEncoder(), ["area"]), remainder="passthrough")
    model, raw = fitted(library, encoder.fit_transform(MIXED), is_classifier=True)
    loaded = idunno.load(saved(tmp_path, make_pipeline(encoder, model), f"{SETTING}accelerate = {accelerate}"))
    assert loaded.signature.execution.startswith("compiled") == (accelerate == "true"), loaded.signature.execution
    outputs = loaded.predict(records_of(MIXED.assign(exposure=OFFSETS)), {"contributions": True})
    assert [one["label"] for one in outputs] == (raw > 0).tolist()
    assert [one["probabilities"][1] for one in outputs] == close(1 / (1 + np.exp(-raw)))
    assert [one["base_value"] + sum(one["contributions"].values()) for one in outputs] == close(raw)


@pytest.mark.parametrize("columns", [["age", "power"], ["exposure", "age", "power"]])
@pytest.mark.sampled
def test_a_booster_without_names_needs_columns(tmp_path, columns):
    model, raw = fitted("xgboost", NUMBERS.to_numpy())
    with pytest.raises(InvalidArgument, match="columns = "):
        idunno.load(saved(tmp_path, model.get_booster()))
    loaded = idunno.load(saved(tmp_path, model.get_booster(), f"{SETTING}columns = {columns}"))
    assert loaded.signature.execution.startswith("compiled")
    again = idunno.load(saved(tmp_path, model.get_booster(), model_toml.write(loaded.signature)))
    for one in (loaded, again):
        outputs = one.predict(records_of(NUMBERS.assign(exposure=OFFSETS)), {"contributions": True})
        assert [output["output"] for output in outputs] == close(np.exp(raw))
        assert list(outputs[0]["contributions"]) == ["age", "power"]


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.sampled
def test_the_offset_may_be_a_feature_too(tmp_path, library):
    table = NUMBERS.assign(**{"log exposure": OFFSETS})
    model, raw = fitted(library, table)
    loaded = idunno.load(saved(tmp_path, model, 'offset = "log exposure"'))
    assert loaded.predict(records_of(table)) == close(np.exp(raw))


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.sampled
def test_a_model_of_counts_without_an_offset_gets_a_warning(tmp_path, library):
    counts, classes = (fitted(library, NUMBERS, is_classifier=one)[0] for one in (False, True))
    (warning,) = idunno.load(saved(tmp_path, counts, "", is_native=True)).signature.warnings
    assert "offset = " in warning
    assert "--expect" in warning
    assert not idunno.load(saved(tmp_path, counts)).signature.warnings
    assert not idunno.load(saved(tmp_path, classes, "")).signature.warnings


@pytest.mark.parametrize("library", LIBRARIES)
def test_one_column_is_no_offset_for_several_classes(tmp_path, library):
    from sklearn.base import clone

    model = clone(fitted(library, NUMBERS, is_classifier=True)[0]).fit(NUMBERS, CLAIMS % 3)
    with pytest.raises(InvalidArgument, match="3 scores"):
        idunno.load(saved(tmp_path, model))


def test_a_wrapper_and_another_method_refuse_an_offset(tmp_path):
    from sklearn.ensemble import VotingRegressor

    model = fitted("xgboost", NUMBERS)[0]
    with pytest.raises(InvalidArgument, match=r"offset.*apply"):
        idunno.load(saved(tmp_path, model), api="apply")
    with pytest.raises(InvalidArgument, match=r"offset.*VotingRegressor"):
        idunno.load(saved(tmp_path, VotingRegressor([("trees", model)]).fit(NUMBERS, CLAIMS)))


@pytest.mark.parametrize("toml", [SETTING, "missing = 0"])
def test_other_kinds_refuse_the_settings_of_boosters(tmp_path, serve, toml):
    write(tmp_path, {"m.onnx": example_or_path("example:iris").read_bytes(), "m.toml": toml})
    for model in (tmp_path / "m.onnx", "def predict(batch: np.ndarray): return batch"):
        with pytest.raises(ValueError, match=rf"model\.toml: {toml.split()[0]}"):
            serve(model, toml)

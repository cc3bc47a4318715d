# The ways in which libraries answer wrongly without a word, each beside the library's own answer.
# The models are loaded in this process.
# ruff: noqa: F811
from __future__ import annotations

import pickle

import numpy as np
import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.kinds import find_model
from tests.models.samples import pandas, passengers
from tests.support.python_models import serve, write  # noqa: F401


def needs(path):
    (file,) = (file for file in find_model(path).files if file.name == "requirements.txt")
    return [line.partition(" ;")[0] for line in file.content.decode().splitlines()]


def backwards(table):
    """As a text with the rows and columns in another order, so that categories come in another."""
    return table.iloc[::-1, ::-1].to_csv(index=False)


@pytest.fixture
def table():
    table = passengers().drop(columns="name").astype({"sex": "category", "port": "category"})
    table["class"] = pandas.Categorical(np.arange(len(table)) % 3 * 10)
    del table["survived"]
    return table, (table["sex"] == "male") * table["fare"] + table["port"].cat.codes * 9 + table["class"].astype(int)


@pytest.mark.parametrize("how", [0, 3, "gzip", "bz2", "xz", "pickle 2", "pickle 5", "skops"])
def test_the_version_of_scikit_learn_is_read_from_any_file(tmp_path, serve, how):
    import joblib
    import sklearn
    import skops.io
    from sklearn.linear_model import Ridge

    model, path = Ridge().fit(np.eye(3), [1, 2, 3]), tmp_path / "m.pkl"
    if how == "skops":
        skops.io.dump(model, path)
    elif str(how).startswith("pickle"):
        path.write_bytes(pickle.dumps(model, int(how[-1])))
    else:
        joblib.dump(model, path, compress=(how, 3) if isinstance(how, str) else how)
    assert needs(path)[0] == f"scikit-learn=={sklearn.__version__}"
    assert serve(path)([1, 0, 2]) == model.predict([[1, 0, 2]]).tolist()


def test_pipelines_of_texts_codes_and_steps_that_are_not_known(tmp_path, serve):
    import joblib
    from sklearn.compose import make_column_transformer as columns
    from sklearn.feature_extraction.text import TfidfVectorizer
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import Ridge
    from sklearn.model_selection import GridSearchCV
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import FunctionTransformer, OneHotEncoder

    table = passengers().drop(columns="survived").assign(zip=lambda t: np.where(t["age"] > 30, "10115", "20095"))
    words = make_pipeline(SimpleImputer(strategy="most_frequent"), OneHotEncoder())
    steps = [(words, ["zip", "port"]), (TfidfVectorizer(), "name"), ("passthrough", ["fare"])]
    models = {
        "typed": (GridSearchCV(make_pipeline(columns(*steps), Ridge()), {}, cv=2), table),
        "own": (make_pipeline(columns((FunctionTransformer(np.log), ["fare"]), (words, ["port"])), Ridge()), table),
        "texts": (make_pipeline(TfidfVectorizer(), Ridge()), table["name"].rename("text")),
    }
    for name, (model, rows) in models.items():
        joblib.dump(model.fit(rows, table["fare"]), tmp_path / f"{name}.joblib")
        found = serve(tmp_path / f"{name}.joblib")(rows.to_csv(index=False), "csv")
        assert found == pytest.approx(model.predict(rows)), name


@pytest.mark.parametrize("how", ["calibrated", "voting", "histograms", "two tables", "gap as a word", "lightgbm"])
def test_cells_get_the_types_of_the_categories_wherever_the_encoder_is(tmp_path, serve, how):
    import joblib
    import lightgbm
    from sklearn.calibration import CalibratedClassifierCV
    from sklearn.compose import make_column_transformer as columns
    from sklearn.ensemble import HistGradientBoostingClassifier, VotingClassifier
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder, StandardScaler

    rows = pandas.DataFrame({"zip": ["10115", "20095", "80331"] * 30, "port": ["S", np.nan] * 45, "n": range(90)})
    target = (rows["zip"] == "10115") | (rows["port"].isna() & (rows["n"] > 50))
    encoder = OneHotEncoder(handle_unknown="ignore")
    plain = make_pipeline(columns((encoder, ["zip", "port"])), LogisticRegression())
    categories = rows.astype({"zip": "category", "port": "category"})
    scaled = columns((StandardScaler(), ["n"]), remainder="passthrough")
    model, trained = {
        "calibrated": (CalibratedClassifierCV(plain, cv=2), rows),
        "voting": (VotingClassifier([("only", plain)], voting="soft"), rows),
        "histograms": (HistGradientBoostingClassifier(max_iter=3), categories),
        "two tables": (make_pipeline(scaled, columns((encoder, [1, 2])), LogisticRegression()), rows),
        "gap as a word": (plain, rows.fillna("nan")),
        "lightgbm": (make_pipeline(lightgbm.LGBMClassifier(n_estimators=3, verbose=-1, n_jobs=1)), categories),
    }[how]
    joblib.dump(model.fit(trained, target), tmp_path / "m.joblib")
    served, expected = serve(tmp_path / "m.joblib"), model.predict_proba(trained)
    found = served(rows.to_csv(index=False), "csv")
    assert np.allclose([one["probabilities"] for one in found], expected)
    assert served.note == ""
    (alone,) = served([{"zip": 20095, "port": None, "n": 1}])
    assert np.allclose(alone["probabilities"], expected[1])
    served("zip,port,n\n10115,S,1\n10115,X,1\n", "csv")
    assert served.note.startswith("1 of 2 strings for port are new to the model, such as 'X': it knows 'S'")


def test_xgboost_answers_as_the_class_that_saved_it(tmp_path, serve, table):
    import joblib
    import xgboost

    rows, target = table
    model = xgboost.XGBRegressor(enable_categorical=True, early_stopping_rounds=5)
    model.fit(rows, target, eval_set=[(rows, target * 0.8)], verbose=False)
    model.save_model(tmp_path / "best.json")
    model.get_booster().save_model(tmp_path / "all.ubj")
    joblib.dump(model, tmp_path / "best.joblib")
    best, every = model.predict(rows), model.get_booster().predict(xgboost.DMatrix(rows, enable_categorical=True))
    assert best.tolist() != every.tolist()
    for name, expected in (("best.json", best), ("all.ubj", every), ("best.joblib", best)):
        assert serve(tmp_path / name)(backwards(rows), "csv") == expected[::-1].tolist(), name
    assert needs(tmp_path / "all.ubj")[0] == needs(tmp_path / "best.json")[0] == f"xgboost-cpu=={xgboost.__version__}"


def test_xgboost_refuses_categories_that_it_does_not_know_and_takes_those_outside_ascii(tmp_path, serve):
    import xgboost

    for name, towns in (("plain.ubj", ["Bonn", "Ulm"]), ("umlaut.ubj", ["Köln", "Ulm"])):
        rows = pandas.DataFrame({"town": pandas.Categorical(towns * 5), "n": range(10)})
        xgboost.XGBRegressor(enable_categorical=True).fit(rows, [1, 2] * 5).save_model(tmp_path / name)
    known, unknown = serve(tmp_path / "plain.ubj")("town,n\nUlm,1\nRom,1\n", "csv")
    assert (round(known), "the category 'Rom'" in unknown) == (2, True)
    assert list(map(round, serve(tmp_path / "umlaut.ubj")("town,n\nKöln,0\nUlm,1\n", "csv"))) == [1, 2]


def test_lightgbm_finds_its_categories_and_columns_with_blanks(tmp_path, serve, table):
    import joblib
    import lightgbm

    rows, target = table[0].rename(columns={"fare": "the fare"}), table[1]
    model = lightgbm.LGBMRegressor(n_estimators=20, verbose=-1).fit(rows, target)
    (tmp_path / "m.txt").write_text(model.booster_.model_to_string(), newline="\r\n")
    joblib.dump(model, tmp_path / "m.joblib")
    for name in ("m.txt", "m.joblib"):
        assert serve(tmp_path / name)(backwards(rows), "csv") == model.predict(rows)[::-1].tolist(), name


def test_scripts_and_programs_of_pytorch(tmp_path, serve):
    import torch
    from torch.jit._script import script  # private since 2.16
    from torch.jit._serialization import save

    class Two(torch.nn.Module):
        def forward(self, a, *, ids):
            return {"sum": a.sum(1) + ids, "ids": ids}

    net = torch.nn.Sequential(torch.nn.Linear(3, 2), torch.nn.Dropout(0.5)).double()
    save(script(net), tmp_path / "training.pt")
    rows = torch.rand(5, 3, dtype=torch.float64)
    np.testing.assert_allclose(serve(tmp_path / "training.pt")(rows.tolist()), net.eval()(rows).tolist())
    torch.export.save(torch.export.export(net, (rows[:2],)), tmp_path / "pairs.pt2")
    np.testing.assert_allclose(serve(tmp_path / "pairs.pt2")(rows.tolist()), net(rows).tolist())
    assert needs(tmp_path / "pairs.pt2") == [f"torch=={torch.__version__.partition('+')[0]}"]
    torch.export.save(torch.export.export(net, (rows[0],)), tmp_path / "one.pt2")
    np.testing.assert_allclose(serve(tmp_path / "one.pt2")(rows.tolist()), net(rows).tolist())
    program = torch.export.export(Two(), (torch.ones(1, 2),), {"ids": torch.ones(1, dtype=torch.int64)})
    torch.export.save(program, tmp_path / "two.pt2")
    assert serve(tmp_path / "two.pt2")([{"ids": 4, "a": [1, 2]}]) == [{"sum": 7, "ids": 4}]
    torch.save(net.state_dict(), tmp_path / "weights.pt")
    with pytest.raises(InvalidArgument, match=r"without the model's code: save it with torch\.export\.save"):
        find_model(tmp_path / "weights.pt")


def test_keras_with_several_inputs_and_a_saved_model_of_texts(tmp_path, serve):
    import keras
    import tensorflow as tf

    b, a = keras.Input((2,), name="b"), keras.Input((2,), name="a")
    outputs = [keras.layers.Subtract(name="less")([b, a]), keras.layers.Dropout(0.9, name="same")(a)]
    for name, inputs in (("list.keras", [b, a]), ("dict.keras", {"b": b, "a": a}), ("old.h5", [b, a])):
        keras.Model(inputs, outputs).save(tmp_path / name)
        assert serve(tmp_path / name)({"a": [1, 2], "b": [5, 5]}) == [{"less": [4, 3], "same": [1, 2]}], name
    assert needs(tmp_path / "list.keras")[0] == f"keras=={keras.__version__}"
    for version, change in ((9, tf.strings.lower), (10, tf.strings.upper)):
        function = tf.function(lambda text, f=change: f(text), input_signature=[tf.TensorSpec([None], tf.string)])
        tf.saved_model.save(tf.Module(), str(tmp_path / "served" / str(version)), signatures=function)
    assert serve(tmp_path / "served")(["Ab", "cä"]) == ["AB", "Cä"]


def test_mlflow_gets_the_types_of_its_signature(tmp_path, serve):
    import mlflow.pyfunc

    def predict(model_input):
        return pandas.DataFrame({name: model_input[name].astype(str) for name in model_input})

    example = pandas.DataFrame({"n": np.int32([1]), "x": [1.5], "zip": ["10115"], "yes": [True]})
    dated = example.assign(day=pandas.to_datetime(["2020-01-02"]))
    for name, rows, text in (
        ("plain", example, "yes,zip,x,n\ntrue,20095,2,3\n"),
        ("dated", dated, "yes,day,zip,x,n\ntrue,2021-03-04,20095,2,3\n"),
    ):
        signature = mlflow.models.infer_signature(rows)
        mlflow.pyfunc.save_model(tmp_path / name, python_model=predict, signature=signature, pip_requirements=[])
        (answer,) = serve(tmp_path / name)(text, "csv")
        day = {"day": "2021-03-04"} if "day" in rows else {}
        assert answer == {"n": "3", "x": "2.0", "yes": "True", "zip": "20095", **day}


def test_a_model_of_mlflow_must_answer_its_example(tmp_path, serve):
    import mlflow.pyfunc

    rows = pandas.DataFrame({"x": [1.5], "zip": ["01067"]})
    for column in ("x", "y"):
        mlflow.pyfunc.save_model(
            tmp_path / column,
            python_model=lambda model_input: model_input[column],  # noqa: B023 - pickled at once
            signature=mlflow.models.infer_signature(rows),
            input_example=rows,
            pip_requirements=[],
        )
    assert serve(tmp_path / "x")({"x": 2, "zip": "1"}) == [2]
    with pytest.raises(ValueError, match="KeyError: 'y'"):
        serve(tmp_path / "y")


OWN_STEPS = """
from sklearn.base import BaseEstimator, TransformerMixin

class Step(TransformerMixin, BaseEstimator):
    def __init__(self, how): self.how = how
    def fit(self, rows, target=None): return self
    def transform(self, rows): return eval(self.how)
"""


@pytest.mark.parametrize(
    ("how", "takes"),
    [
        ("rows.assign(letter=rows['port'].str[0])[['fare']]", "table"),
        ("rows[['fare']].to_numpy()", "table"),
        ("rows.copy()", "fares"),
        ("rows[:, 1:]", "array"),
        ("[str(text).lower() for text in rows]", "texts"),
    ],
)
def test_a_first_step_of_ones_own_gets_what_it_was_trained_with(tmp_path, serve, monkeypatch, how, takes):
    import joblib
    from sklearn.feature_extraction.text import TfidfVectorizer
    from sklearn.pipeline import make_pipeline
    from sklearn.svm import LinearSVC  # which has labels, but no probabilities

    monkeypatch.syspath_prepend(folder := write(tmp_path / "own", {"own_steps.py": OWN_STEPS}))
    from own_steps import Step

    table = passengers().dropna()
    given = {"table": table, "fares": table[["fare"]], "array": table[["age", "fare"]]}.get(takes, table["name"])
    rows = given.to_numpy() if takes == "array" else given
    model = make_pipeline(Step(how), TfidfVectorizer() if takes == "texts" else "passthrough", LinearSVC())
    joblib.dump(model.fit(rows, table["survived"]), folder / "model.joblib")
    text = given.to_csv(index=False, header=["text"] if takes == "texts" else True)
    assert serve(folder)(text, "csv") == model.predict(rows).tolist()


def test_clusters_of_32_bits(tmp_path, serve):
    import joblib
    from sklearn.cluster import KMeans

    model = KMeans(2, random_state=0).fit(np.float32([[0, 0], [0, 1], [9, 9]]))
    joblib.dump(model, tmp_path / "model.joblib")
    assert serve(tmp_path / "model.joblib")([[0, 0], [9, 9]]) == model.labels_[[0, 2]].tolist()


def test_an_mlflow_version_without_a_stored_schema_still_gets_its_types(tmp_path, serve):
    import mlflow.pyfunc
    from msgspec.structs import replace

    from idunno.ipc.control import Load

    def predict(model_input):
        return [" ".join(map(repr, row)) for row in model_input.astype(object).to_numpy()]

    rows = pandas.DataFrame({"day": pandas.to_datetime(["2020-01-02"]), "zip": ["1"], "blob": [b"a"]})
    signature = mlflow.models.infer_signature(rows)
    mlflow.pyfunc.save_model(tmp_path / "old", python_model=predict, signature=signature, pip_requirements=[])
    served = serve(tmp_path / "old")
    served._handle(Load(str(served.work / "model"), "mlflow", 1, replace(served.signature, schema=(), typed=False)))
    row = {"blob": "aGk=", "zip": 10115, "day": "2026-03-04T10:00:00+02:00"}
    assert served([row]) == ["Timestamp('2026-03-04 08:00:00') '10115' b'hi'"]

"""A DictVectorizer gets each value in its type of the training, from every format."""

# ruff: noqa: F811
from __future__ import annotations

import pickle

import numpy as np
import pandas as pd
import pytest
from msgspec.structs import replace

import idunno
from idunno.gateway.protocols.native import examples
from idunno.runner.load import load_model
from tests.support.python_models import Process, serve, write  # noqa: F401
from tests.support.samples.fitted_models import files_of

RIDES = [{"zone": zone, "km": km} for zone in ("100", "7", "007", "1.10", "NA") for km in (0.5, 2)]


@pytest.fixture
def fit(tmp_path, serve):
    from sklearn.feature_extraction import DictVectorizer
    from sklearn.linear_model import Ridge
    from sklearn.pipeline import make_pipeline

    def fit(rows, *steps, **settings):
        model = make_pipeline(DictVectorizer(**settings), *steps, Ridge()).fit(rows, np.arange(len(rows)) ** 2)
        served = serve(write(tmp_path / "given", {"m.pkl": pickle.dumps(model)}))
        return served, lambda rows: pytest.approx(model.predict(rows))

    return fit


@pytest.mark.parametrize("separator", ["=", "::"])
def test_codes_stay_strings_in_every_format(fit, separator):
    served, own = fit(RIDES, separator=separator)
    assert {one.name: one.type for one in served.signature.schema} == {"zone": "text", "km": "float64"}
    for rows in (RIDES, RIDES[:4]):
        for kind, content in files_of(pd.DataFrame(rows)).items():
            assert served(content, kind) == own(rows), kind
            assert not served.note
    assert served("\ufeffzone;km\r\n100;0,5\r\n100;2\r\n", "csv") == own(RIDES[:2])
    assert served([{"zone": 100, "km": "0.5"}]) == own(RIDES[:1])
    assert examples.body(served.signature) == [{"km": 1, "zone": "007"}]


def test_absent_keys_extra_keys_and_lists_stay_valid(fit):
    served, own = fit([*RIDES, {"tags": ["rain", "night"], "age>=30": True, "a=b": "c=d"}])
    rows = [{"km": 1}, {"zone": "7", "id": "x"}, {"tags": ["night", "rain"]}, {"tags": []}, {"zone": None}]
    rows += [{"age>=30": 1}, {"a=b": "c=d"}, {"zone=100": 1}]
    assert served(rows) == own(rows)
    assert not served.note
    assert served("id,zone\n1,100\n2,\n", "csv") == own([{"zone": "100"}, {}])


def test_a_key_may_have_had_numbers_and_strings(fit):
    served, own = fit(rows := [{"rooms": 2}, {"rooms": "many"}, {"rooms": 3}])
    assert served(rows) == own(rows)
    assert served("id,rooms\n1,2\n2,many\n3,3\n", "csv") == own(rows)


@pytest.mark.parametrize(
    ("row", "named"),
    [({"zone": "9"}, "'9'"), ({"zone": ["7", "9"]}, "'9'"), ({"km": 1, "id": 1}, "zone")],
)
def test_what_the_vectorizer_drops_gets_a_note(fit, row, named):
    served, own = fit(RIDES)
    assert served([row]) == own([row])
    assert named in served.note


def test_a_table_with_none_of_its_fields_is_refused(fit):
    served, _ = fit(RIDES)
    with pytest.raises(ValueError, match="km, zone"):
        served("id,distance\n1,2\n", "csv")


@pytest.mark.parametrize("header", [("Zone", "KM"), ("ZONE", "km (driven)")])
def test_columns_are_matched_by_name_in_every_format(fit, tmp_path, header):
    served, own = fit(RIDES)
    table = pd.DataFrame(RIDES).set_axis(header, axis=1)
    for kind, content in files_of(table).items():
        for keep in ((), header):
            assert served(content, kind, keep=keep) == own(RIDES), kind
            assert not served.note
    assert Process(served.child.model())(table.to_dict("records"))[0] == own(RIDES)
    assert idunno.load(tmp_path / "given", keep=header).predict(table)["output"].tolist() == own(RIDES)


def test_a_key_that_no_column_fills_is_named(fit):
    served, _ = fit(RIDES)
    served("zone,distance\n7,2\n100,3\n", "csv")
    assert "km" in served.note


def test_the_words_of_a_bag_are_not_respelled(fit):
    served, own = fit([{word: 1} for word in ("apple", "pear", "plum", "fig", "lime")])
    rows = [{"Apple": 1, "fig!": 2}]
    assert served(rows) == own(rows)
    assert "Apple" in served.note


def test_text_in_place_of_a_number_is_an_error_of_its_row(fit):
    served, own = fit(RIDES)
    for wrong, *right in (served([{"km": "far"}, RIDES[0]]), served("zone,km\n7,far\n100,0.5\n", "csv")):
        assert "km" in wrong
        assert right == own(RIDES[:1])


def test_a_missing_number_is_nan_and_gets_a_note(fit):
    from sklearn.impute import SimpleImputer

    served, own = fit(RIDES, SimpleImputer())
    rows = [RIDES[0], {"zone": "7", "km": None}]
    for kind, content in files_of(pd.DataFrame(rows)).items():
        assert served(content, kind) == own(rows), kind
        assert "km" in served.note


def test_a_kept_column_still_reaches_the_model(fit, tmp_path):
    served, own = fit(RIDES)
    for kind, content in files_of(pd.DataFrame(RIDES)).items():
        assert served(content, kind, keep=("zone",)) == own(RIDES), kind
    assert idunno.load(tmp_path / "given", keep="zone").predict(pd.DataFrame(RIDES))["output"].tolist() == own(RIDES)


def test_a_wrapper_takes_the_keys_of_all_its_vectorizers(tmp_path, serve):
    from sklearn.calibration import CalibratedClassifierCV
    from sklearn.feature_extraction import DictVectorizer
    from sklearn.linear_model import RidgeClassifier
    from sklearn.pipeline import make_pipeline

    model = CalibratedClassifierCV(make_pipeline(DictVectorizer(), RidgeClassifier()), cv=2)
    model.fit(RIDES, [0, 0, 1, 1, 0, 1, 0, 1, 1, 0])
    served = serve(write(tmp_path / "given", {"m.pkl": pickle.dumps(model)}))
    outputs = served(pd.DataFrame(RIDES).to_csv(index=False), "csv")
    assert np.array([one["probabilities"] for one in outputs]) == pytest.approx(model.predict_proba(RIDES))


def as_records(table):
    return table.to_dict("records")


def test_codes_stay_strings_through_a_step_that_makes_the_dicts(tmp_path, serve):
    from sklearn.feature_extraction import DictVectorizer
    from sklearn.linear_model import Ridge
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import FunctionTransformer

    table = pd.DataFrame(RIDES[:4])
    model = make_pipeline(FunctionTransformer(as_records), DictVectorizer(), Ridge()).fit(table, range(4))
    served = serve(write(tmp_path / "given", {"m.pkl": pickle.dumps(model)}))
    assert served(table.to_csv(index=False), "csv") == pytest.approx(model.predict(table))


def test_a_version_that_was_stored_without_columns_gets_them(fit):
    served, own = fit(RIDES)
    stored = replace(served.signature, schema=(), training=None, samples={})
    model = load_model("sklearn", str(served.work / "model"), 1, stored)
    assert (model.signature.inputs, model.signature.schema) == (stored.inputs, served.signature.schema)
    assert Process(model)([{"zone": 100, "km": 0.5}])[0] == own(RIDES[:1])

"""Votes and means equal scikit-learn's, and refuse members that do not fit together."""

from __future__ import annotations

import pickle

import numpy as np
import pytest

import idunno
from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.client.serving.stage_notation import read_stage, stage_text
from idunno.formats.ensembles import Member
from idunno.formats.stages import combine
from idunno.formats.values import as_list
from idunno.runner.interface.outputs import as_tensor
from idunno.runner.pipelines import array_ensembles
from idunno.scheduler.api.applications import Application
from idunno.scheduler.core.common.application_records import application_of, record_of

ROWS = np.random.default_rng(0).normal(size=(300, 3))
WEIGHTS = [None, [2, 1, 1], [0.1, 0.2, 0.3], [1 / 3, 0, 1 / 3]]


def combined(mode, outputs, classes=None, weights=None, part=""):
    """The result of a request, which a job must reach with arrays."""
    members = list(map(Member, "abc"[: len(outputs)], weights or [1.0] * 3, classes or [()] * 3, strict=False))
    try:
        by_row = combine(mode, members, outputs, part)
    except ModelFailed:
        with pytest.raises(ModelFailed):
            array_ensembles.combine(mode, members, list(map(as_arrays, outputs)), part)
        raise
    assert repr(as_list(array_ensembles.combine(mode, members, list(map(as_arrays, outputs)), part))) == repr(by_row)
    return by_row


def as_arrays(rows):
    if all(type(row) is dict for row in rows):
        return {key: as_tensor([row[key] for row in rows]) for key in rows[0]}
    return as_tensor(rows)


def classified(label, probabilities):
    return {"label": label, "probabilities": probabilities}


@pytest.mark.parametrize("weights", WEIGHTS)
@pytest.mark.parametrize("classes", [["b", "Z", "10", "9"], [10, 9, -1], [True, False], [2.0, 10.0]])
@pytest.mark.sampled
def test_classifiers_equal_a_voting_classifier_also_in_ties(classes, weights):
    from sklearn.ensemble import VotingClassifier
    from sklearn.neighbors import KNeighborsClassifier

    training = ROWS[:60], np.resize(classes, 60)
    models = {f"k{count}": KNeighborsClassifier(count).fit(*training) for count in (1, 2, 5)}
    outputs = [
        list(map(classified, one.predict(ROWS).tolist(), one.predict_proba(ROWS).tolist(), strict=False))
        for one in models.values()
    ]
    names = [list(map(str, sorted(classes)))] * 3
    hard, soft = (
        VotingClassifier(list(models.items()), voting=how, weights=weights).fit(*training) for how in ("hard", "soft")
    )
    assert repr(combined("vote", outputs, names, weights)) == repr(hard.predict(ROWS).tolist())
    assert repr(combined("mean", outputs, names, weights, "label")) == repr(soft.predict(ROWS).tolist())
    assert combined("mean", outputs, names, weights, "probabilities") == soft.predict_proba(ROWS).tolist()


@pytest.mark.parametrize("weights", WEIGHTS)
def test_numbers_have_the_weighted_mean(weights):
    assert combined("mean", ROWS.T.tolist(), None, weights) == np.average(ROWS, axis=1, weights=weights).tolist()


def test_classes_are_matched_by_value_and_a_null_is_never_left_out():
    of_onnx = {"output_label": 1, "output_probability": {"1": 1.0, "0": 0.0}}
    outputs, names = [[classified(False, [0.5, 0.5])], [of_onnx]], [("False", "True"), ()]
    assert repr(combined("mean", outputs, names)) == repr([classified(True, [0.25, 0.75])])
    assert combined("vote", outputs, names, [1, 2])[0] is True
    assert combined("mean", [[[1.0, 0.0]], [classified("a", [0.5, 0.5])]], ["ba", "ab"]) == [
        classified("b", [0.75, 0.25])
    ]
    assert combined("mean", [[1.0, 2.0], [None, [4.0]]]) == [None, 3.0]
    assert combined("vote", [["a"], ["a"], [{"label": None}]]) == [None]


@pytest.mark.parametrize(
    ("mode", "row", "classes", "error"),
    [
        ("vote", ["a", "a"], ["ab", "abc"], "different classes"),
        ("vote", ["a", "x"], ["ab", ""], 'b predicts "x"'),
        ("vote", ["1", 1], None, "different types of labels"),
        ("vote", [1, 0.7], None, "0.7 of b is not a class"),
        ("mean", ["a", "b"], None, "have no mean"),
        ("mean", [0, 1], ["01", "01"], "have no mean"),
        ("mean", [classified(1, [0.3, 0.7]), 0.7], ["01", ""], "different outputs"),
        ("mean", [classified(1, [0.3, 0.7])] * 2, ["01", ""], "of b are not known"),
        ("mean", [classified(1, [0.3, 0.7]), [-2.0, 3.0]], ["01", "01"], "different outputs"),
        ("mean", [[0.3, 0.7]] * 2, ["ab", "ba"], "different classes"),
        ("mean", [[1.0, 2.0], [1.0, 2.0, 3.0]], None, "different outputs"),
    ],
)
def test_members_that_do_not_fit_are_named(mode, row, classes, error):
    with pytest.raises(ModelFailed, match=error):
        combined(mode, [[output] for output in row], classes)


@pytest.mark.parametrize("text", ["vote:a,b@2,c", "mean:a=0.3333333333333333,b=2,c=0,d=1e-07/label"])
def test_a_stage_is_stored_exactly(text):
    record = record_of(Application("app", [read_stage(text)]))
    assert stage_text(application_of(record).stages[0]) == text


@pytest.mark.parametrize("text", ["a=-1,b", "a=nan,b", "a=0,b=0", "a,a", "a,b=shadow", "a,", "a"])
def test_a_wrong_stage_is_refused(text):
    with pytest.raises(InvalidArgument):
        record_of(Application("app", [read_stage(f"mean:{text}")]))


def test_the_output_vote_can_still_choose_a_model():
    assert {read_stage(text).mode for text in ("vote:a", "vote:a,mean:b")} == {"choose"}


@pytest.mark.slow
def test_classes_and_clusters_have_no_mean_but_whole_scores_have(tmp_path):
    from sklearn import cluster, linear_model, tree

    def of_two(mode, model, shift=0):
        members, outputs = [], []
        for name, first in (("a", 0), ("b", shift)):
            (path := tmp_path / f"{name}.pkl").write_bytes(pickle.dumps(model.fit(ROWS, np.sign(ROWS[:, 0]) + first)))
            loaded = idunno.load(path)
            members.append(Member.of(name, 1, loaded.signature))
            outputs.append([loaded.predict([[9, 0, 0]])[0]])
        return combine(mode, members, outputs, "")[0]

    for model in (linear_model.RidgeClassifier(), cluster.KMeans(2)):
        with pytest.raises(ModelFailed, match="have no mean"):
            of_two("mean", model)
    with pytest.raises(ModelFailed, match="different classes"):
        of_two("vote", linear_model.RidgeClassifier(), shift=1)
    assert of_two("mean", tree.DecisionTreeRegressor(), shift=1) == 1.5

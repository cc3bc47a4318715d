# The releases that model files record. tests/releases has files that such releases have written.
# ruff: noqa: F811
from __future__ import annotations

import pickle
import struct
from importlib.metadata import version

import pytest

from idunno.client.serving.signatures import deploy_notices
from idunno.models.kinds import find_model
from idunno.models.requirements import FIT, RELAX, read_preferences, read_requirements
from tests.support.python_models import serve, write  # noqa: F401
from tests.support.worker import zipped

CODE = "def load(folder): return (folder / 'saved').read_bytes()\ndef predict(model, batch: list): return batch"
OLD = [["scikit-learn==1.2.2", "constraint: numpy<2"]]


def saved_by(release):
    return pickle.dumps({"_sklearn_version": release})


def sent(folder):
    (file,) = (file for file in find_model(folder).files if file.name == "requirements.txt")
    return file.content if file.path is None else file.path.read_bytes()


@pytest.mark.parametrize(
    "own", [b"scikit-learn", b"Scikit_Learn>=1,<2 # why", b"imbalanced-learn", "scikit-learn\r\n".encode("utf-16")]
)
@pytest.mark.parametrize("files", [{"model.pkl": saved_by("1.2.2")}, {"model.py": CODE, "saved": saved_by("1.2.2")}])
def test_an_open_requirement_prefers_the_release_of_the_file_in_use(tmp_path, files, own):
    content = sent(write(tmp_path, files | {"requirements.txt": own, "unused.pkl": saved_by("1.5.0")}))
    assert (read_requirements(content), read_preferences(content)) == (read_requirements(own), OLD)
    assert sent(write(tmp_path, {"requirements.txt": content})) == content  # as after an export


@pytest.mark.parametrize(
    "own", [b"", b"scikit-learn==1.2.2", b"scikit-learn>1.3", b"wheels/scikit_learn-1.5.0-py3-none-any.whl", b"-e ."]
)
def test_the_owners_choice_stays(tmp_path, own):
    assert sent(write(tmp_path, {"model.pkl": saved_by("1.2.2"), "requirements.txt": own})) == own


@pytest.mark.parametrize(
    ("name", "content", "releases"),
    [
        ("m.json", '{"learner":{},"version":[3,0,1]}', "xgboost==3.0.1 xgboost-cpu==3.0.1"),
        ("m.json", '{"learner":{},"version":[1,7,6]}', "xgboost==1.7.6"),
        ("m.bst", b"binf" + struct.pack("<20x2I108xQ", 1, 7, 6) + b"gbtree", "xgboost==1.7.*"),
        ("m.txt", "tree\r\nversion=v3\r\n", "lightgbm==3.*"),
        ("m.cbm", "CBM1 Branch: tags/v1.2.5\n", "catboost==1.2.5"),
        ("m.keras", zipped({"metadata.json": b'{"keras_version": "3.4.1"}'}), "keras==3.4.1"),
        ("m.pt2", zipped({"m/models/model.json": b'{"torch_version": "2.9.1+cu128"}'}), "torch==2.9.1"),
    ],
    ids=lambda value: value if isinstance(value, str) else "binary",
)
def test_a_librarys_own_file_has_a_preferred_release(tmp_path, name, content, releases):
    preferences = read_preferences(sent(write(tmp_path, {name: content, "requirements.txt": "mine"})))
    assert [lines[0] for lines in preferences] == releases.split()


@pytest.mark.parametrize("own", [{}, {"requirements.txt": "xgboost\npandas"}])
def test_xgboost_3_1_gets_a_pandas_whose_frames_it_recognises(tmp_path, own):
    assert b"pandas<3" in sent(write(tmp_path, {"m.json": '{"learner":{},"version":[3,1,1]}', **own}))


@pytest.mark.parametrize(("scaler", "beside"), [("1.7.2", ["constraint: scikit-learn<1.8"]), ("1.8.0", [])])
def test_a_booster_limits_scikit_learn_unless_a_later_one_has_saved_a_file(tmp_path, scaler, beside):
    files = {"model.py": CODE + "\nopen('m.json')", "saved": saved_by(scaler), "requirements.txt": "xgboost"}
    content = sent(write(tmp_path, files | {"m.json": '{"learner":{},"version":[3,0,5]}'}))
    assert read_preferences(content)[:2] == [[f"scikit-learn=={scaler}"], ["xgboost==3.0.5", *beside]]


def warnings(signature):
    return [notice for notice in deploy_notices("m", signature) if "--expect" in notice]


@pytest.mark.parametrize(
    ("content", "release"),
    [
        ('{"learner":{},"version":[1,7,6]}', "xgboost 1.7.6"),
        ("tree\nversion=v3\n", "lightgbm 3"),
        ("CBM1 Branch: tags/v1.2\n", "catboost 1.2"),
    ],
)
def test_another_release_for_a_librarys_own_file_is_a_warning(tmp_path, serve, content, release):
    (warning,) = warnings(serve(write(tmp_path / "m", {"model.py": CODE, "saved": content})).signature)
    assert release in warning


@pytest.mark.parametrize(("mode", "is_checked"), [(FIT, False), (FIT, True), (RELAX, False)])
def test_a_pickle_of_another_release_is_refused(tmp_path, serve, mode, is_checked):
    folder = write(tmp_path / "m", {"model.py": CODE, "saved": saved_by("1.2.2"), "requirements.txt": mode})
    with pytest.raises(ValueError, match=r"scikit-learn 1\.2\.2.*--relax --expect"):
        serve(folder, is_checked=is_checked)


def test_a_pickle_of_another_release_loads_if_it_is_relaxed_and_checked(tmp_path, serve):
    folder = write(tmp_path / "m", {"model.py": CODE, "saved": saved_by("1.2.2"), "requirements.txt": RELAX})
    (mismatch,) = serve(folder, is_checked=True).signature.mismatches
    assert "1.2.2" in mismatch


def test_the_same_release_is_no_warning_unless_the_worker_has_not_compared(tmp_path, serve):
    files = {"model.py": CODE, "saved": saved_by(version("scikit-learn")), "unused.pkl": saved_by("1.2.2")}
    signature = serve(write(tmp_path / "m", files)).signature
    assert not warnings(signature)


def test_a_failed_load_names_the_saved_release(tmp_path, serve):
    files = {"model.py": CODE.replace("read_bytes()", "read_text('ascii')"), "saved": "tree\nversion=v3\né"}
    with pytest.raises(ValueError, match=r"UnicodeDecodeError.*lightgbm 3"):
        serve(write(tmp_path / "m", files))

"""A single file is recognised by its content, and a pickled pair is a pipeline."""

# ruff: noqa: F811
import gzip
import pickle
import zipfile

import pytest
from sklearn.linear_model import LinearRegression
from sklearn.preprocessing import LabelEncoder, StandardScaler

from idunno.base.errors import InvalidArgument
from idunno.features.training.runner.find_model import written_model
from idunno.features.watched_folder.main import _files_of
from idunno.models.examples import example_or_path
from idunno.models.kinds import find_model
from tests.support.python_models import serve, write  # noqa: F401

ROWS, TARGET = [[1, 10], [2, 30], [4, 20]], [1, 2, 3]
SCALER = StandardScaler().fit(ROWS)
MODEL = LinearRegression().fit(SCALER.transform(ROWS), TARGET)
PAIR = pickle.dumps((SCALER, MODEL))
PICKLES = {
    "model.bin": PAIR,
    "model": pickle.dumps([SCALER, MODEL], 2),
    "model.h5": pickle.dumps((SCALER, MODEL), 0),
    "model.pt": PAIR,
    "model.pkl.gz": gzip.compress(PAIR),
}


@pytest.mark.parametrize("name", PICKLES)
@pytest.mark.sampled
def test_a_pickled_pair_serves_under_any_name(serve, tmp_path, name):
    assert serve(write(tmp_path, {name: PICKLES[name]}) / name)(ROWS) == pytest.approx(TARGET)


@pytest.mark.parametrize(
    "parts",
    [
        (MODEL, SCALER),
        [SCALER, SCALER, MODEL],
        {"scaler": SCALER, "model": MODEL},
        (LabelEncoder().fit(TARGET), MODEL),
        (StandardScaler().fit([[1], [2]]), MODEL),
    ],
)
def test_other_containers_are_refused_with_their_parts(serve, tmp_path, parts):
    with pytest.raises(ValueError, match=r"LinearRegression.*model\.py"):
        serve(write(tmp_path, {"model.pkl": pickle.dumps(parts)}) / "model.pkl")


def test_onnx_serves_under_any_name(serve, tmp_path):
    iris = find_model(example_or_path("example:iris")).files[0].path
    assert serve(write(tmp_path, {"iris.bin": iris.read_bytes()}) / "iris.bin").signature.kind == "onnx"


@pytest.mark.parametrize(
    ("member", "kind", "name"),
    [
        ("schema.json", "sklearn", "m.zip"),
        ("m/constants.pkl", "pytorch", "m.zip"),
        ("model.weights.h5", "keras", "m.keras"),
    ],
)
def test_an_archive_is_recognised_by_its_members(tmp_path, member, kind, name):
    with zipfile.ZipFile(tmp_path / "m.zip", "w") as archive:
        archive.writestr(member, "{}")
    found = find_model(tmp_path / "m.zip")
    assert (found.runtime, found.local[0].name) == (kind, name)


def test_a_gguf_file_is_told_its_suffix(tmp_path):
    with pytest.raises(InvalidArgument, match=r"blob\.gguf"):
        find_model(write(tmp_path, {"blob": b"GGUF\3\0\0\0"}) / "blob")


def test_a_backup_does_not_compete_in_a_folder_a_training_or_a_watched_folder(tmp_path):
    folder = write(tmp_path / "work", {"iris.pkl": PAIR, "iris.bak": PAIR})
    assert any(b'"iris.pkl"' in file.content for file in find_model(folder).files)
    assert written_model("iris", folder, tmp_path / "given").local[0].name == "iris.pkl"
    with pytest.raises(InvalidArgument, match="backup"):
        _files_of(folder / "iris.bak")

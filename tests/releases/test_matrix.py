# Models that earlier releases of their libraries have saved, on a real node, against the
# predictions of those releases. It needs a package index: `scripts/test --releases`.
from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

import idunno
from tests.cluster.harness import TOP, Cluster

RELEASES = {
    "2023": {"scikit-learn": "1.2.2", "xgboost": "1.7.6", "lightgbm": "3.3.5", "numpy": "1.26.4", "pandas": "2.0.3"},
    "2024": {"scikit-learn": "1.5.2", "xgboost": "2.0.3", "lightgbm": "4.3.0", "numpy": "1.26.4", "pandas": "2.2.3"},
    "2025": {"scikit-learn": "1.7.2", "xgboost-cpu": "3.0.5", "lightgbm": "4.6.0", "numpy": "2.2.6", "pandas": "2.3.3"},
}
PICKLED = "model = joblib.load(FILE).predict_proba"
MODELS = {
    "texts.pkl": ("scikit-learn", "list[str]", PICKLED),
    "forest.pkl": ("scikit-learn", "DataFrame", PICKLED),
    "xgboost.pkl": ("xgboost", "DataFrame", PICKLED),
    "classifier.json": (
        "xgboost",
        "DataFrame",
        "m = xgboost.XGBClassifier(); m.load_model(FILE); model = m.predict_proba",
    ),
    "regressor.bin": ("xgboost", "ndarray", "m = xgboost.XGBRegressor(); m.load_model(FILE); model = m.predict"),
    "booster.model": ("xgboost", "ndarray", "model = xgboost.Booster(model_file=FILE).inplace_predict"),
    "lightgbm.pkl": ("lightgbm", "DataFrame", PICKLED),
    "lightgbm.txt": ("lightgbm", "DataFrame", "model = lightgbm.Booster(model_file=FILE).predict"),
}
"""By file of save.py: its library, and how a model.py takes rows and loads it."""
STEP_S = 900

OLD_PYTHON = TOP / ".venv-pythons/3.11/bin/python"
"""It saves the models, because the oldest releases have wheels for no newer one."""

pytestmark = pytest.mark.parametrize("name", MODELS)


@pytest.fixture(scope="module")
def client():
    with Cluster(1) as cluster, idunno.connect(cluster.directory) as client:
        yield client


@pytest.fixture(scope="module", params=RELEASES)
def releases(request):
    return RELEASES[request.param]


@pytest.fixture(scope="module")
def saved(releases, tmp_path_factory):
    """The folder into which these releases have saved their models."""
    packages, folder = TOP / ".venv-releases" / "-".join(releases.values()), tmp_path_factory.mktemp("saved")
    if not packages.exists():
        partial, pins = packages.with_name("partial"), map("==".join, releases.items())
        shutil.rmtree(partial, ignore_errors=True)
        install = [
            "install",
            "-q",
            "--no-warn-conflicts",
            "--no-compile",
            "--only-binary=:all:",
            f"--target={partial}",
            *pins,
        ]
        subprocess.run([OLD_PYTHON, "-m", "pip", *install], check=True, timeout=STEP_S)
        partial.rename(packages)
    variables = {**os.environ, "PYTHONPATH": str(packages), "OMP_NUM_THREADS": "1"}
    command = [OLD_PYTHON, "-S", Path(__file__).with_name("save.py")]
    subprocess.run(command, cwd=folder, env=variables, check=True, timeout=STEP_S)
    return folder


@pytest.fixture
def deploy(client, saved, name, tmp_path):
    """Deploys a path below `tmp_path`, which has the model. Returns whether its predictions are
    those of the saving release, and the warnings and errors."""
    shutil.copy(saved / name, tmp_path)
    rows, expected = json.loads((saved / f"{name}.expected").read_bytes())

    def deployed(path):
        notices = []
        try:
            client.deploy("m", path, told=notices.append)
            outputs = [numbers_of(output) for output in client.predict("m", rows).outputs]
        except (idunno.ModelFailed, idunno.InvalidArgument) as error:
            outputs = []
            notices.append(f"error: {error}")
        is_equal = np.shape(outputs) == np.shape(expected) and np.allclose(outputs, expected, rtol=1e-5, atol=1e-6)
        said = "\n".join(notice for notice in notices if notice.startswith(("warning", "error")))
        sys.stdout.write(f"{'equal' if is_equal else 'not equal'} {said}\n")
        return is_equal, said

    yield deployed
    client.undeploy("m")


def numbers_of(output):
    return output["probabilities"] if isinstance(output, dict) else output


def test_a_file_alone_predicts_as_its_release(deploy, name, tmp_path):
    is_equal, said = deploy(tmp_path / name)
    assert is_equal, said


def test_unpinned_requirements_get_the_saved_release(deploy, releases, name, tmp_path):
    package = next(package for package in releases if package.startswith(MODELS[name][0]))
    (tmp_path / "requirements.txt").write_text(f"{package}\nscikit-learn>=1\npandas\n")
    is_equal, said = deploy(tmp_path)
    assert is_equal, said
    assert not said


def test_code_on_the_nodes_packages_is_told_of_the_saved_release(deploy, releases, name, tmp_path):
    library, batch, loading = MODELS[name]
    (tmp_path / "model.py").write_text(
        f"import joblib, lightgbm, xgboost\nFILE = {name!r}\n{loading}\ndef predict(batch: {batch!r}): return model(batch)"
    )
    is_equal, said = deploy(tmp_path)
    release = releases.get(library) or releases[f"{library}-cpu"]
    if library == "lightgbm":  # its files record only the major release
        assert "lightgbm 3" in said or not release.startswith("3.")
        assert is_equal or name.endswith(".pkl") or release.startswith("3.")
    else:
        assert f"{library} {release.rpartition('.')[0]}." in said
    assert said.startswith("error") or not name.endswith(".pkl")

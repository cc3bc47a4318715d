# Clipper's own client against a real node, as Clipper's users call it. `scripts/test --clients`
# makes its environment and runs this.
from __future__ import annotations

import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

clipper_admin = pytest.importorskip("clipper_admin")
ROOT = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT / "examples" / "clipper"))

import requests  # noqa: E402
from clipper_admin.deployers.python import create_endpoint, deploy_python_closure  # noqa: E402
from idunno_clipper import ClipperConnection, IdunnoContainerManager, deploy_bentoml  # noqa: E402

SLO = 30_000_000
"""In microseconds. No answer is late, however busy the machine is."""

# What BentoML 0.13 saves of the service in its guide to Clipper, as far as it is read.
BUNDLE = {
    "bentoml.yml": """\
version: 0.13.1
kind: BentoService
metadata:
  service_name: IrisClassifier
  service_version: 20191113154121_E7D3CE
  module_name: iris_classifier
  module_file: iris_classifier.py
apis:
- name: predict
  input_type: DataframeInput
- name: predict_clipper
  input_type: ClipperFloatsInput
""",
    "IrisClassifier/iris_classifier.py": """\
from bentoml import BentoService, api, artifacts, env
from bentoml.adapters import ClipperFloatsInput, DataframeInput
from bentoml.frameworks.sklearn import SklearnModelArtifact

@artifacts([SklearnModelArtifact("model")])
@env(infer_pip_packages=True)
class IrisClassifier(BentoService):
    @api(input=DataframeInput(), batch=True)
    def predict(self, df):
        return self.artifacts.model.predict(df)

    @api(input=ClipperFloatsInput())
    def predict_clipper(self, inputs):
        return self.artifacts.model.predict(inputs)
""",
}


@pytest.fixture(scope="module")
def manager():
    python = os.environ.get("IDUNNO_PYTHON", ROOT / ".venv/bin/python")
    command = [python, "-m", "tests.cluster.protocols", "clipper", "clipper"]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
        yield IdunnoContainerManager(*node.stdout.readline().split())


@pytest.fixture
def clipper(manager):
    connection = ClipperConnection(manager)
    connection.start_clipper(cache_size=1)
    yield connection
    connection.stop_all()
    assert (connection.get_all_apps(), connection.get_all_models()) == ([], [])


def ask(clipper, name, **query):
    return requests.post(f"http://{clipper.get_query_addr()}/{name}/predict", json=query, timeout=60).json()


def test_versions_links_and_replicas_of_a_closure(clipper) -> None:
    def deploy(version, factor):
        def scaled(inputs):
            return [str(factor * row.sum()) for row in inputs]

        deploy_python_closure(clipper, "sum", version, "doubles", scaled, base_image="any", labels=["small"])

    clipper.register_application("hello", "doubles", "-1.0", SLO)
    assert ask(clipper, "hello", input=[1.0])["default"]
    deploy(1, 1)
    clipper.link_model_to_app("hello", "sum")
    assert clipper.get_app_info("hello") == {
        "name": "hello",
        "input_type": "doubles",
        "default_output": "-1.0",
        "latency_slo_micros": SLO,
        "linked_models": ["sum"],
    }
    batch = ask(clipper, "hello", input_batch=[[1.0, 2.0], [4.0]])["batch_predictions"]
    assert [(one["output"], one["default"]) for one in batch] == [(3.0, False), (4.0, False)]

    deploy(2, 10)
    assert [ask(clipper, "hello", input=[1.0], **more)["output"] for more in ({}, {"version": "1"})] == [10.0, 1.0]
    with pytest.raises(clipper_admin.ClipperException, match="already exists"):
        deploy(2, 100)
    clipper.set_model_version("sum", 1)
    assert (clipper.get_current_model_version("sum"), ask(clipper, "hello", input=[2.0])["output"]) == ("1", 2.0)
    assert clipper.get_model_info("sum", 1)["labels"] == ["small"]

    clipper.set_num_replicas("sum", 0)
    assert ask(clipper, "hello", input=[2.0])["default_explanation"] == "No connected models found for query"
    clipper.set_num_replicas("sum", 1)
    assert (clipper.get_num_replicas("sum"), ask(clipper, "hello", input=[3.0])["output"]) == (1, 3.0)
    clipper.stop_inactive_model_versions(["sum"])
    assert (clipper.get_all_models(), clipper.get_all_model_replicas()) == (["sum:1"], ["sum:1:0"])
    assert any("app:hello:prediction_latency" in one for one in clipper.inspect_instance()["histograms"])
    clipper.unlink_model_from_app("hello", "sum")
    assert clipper.get_linked_models("hello") == []


@pytest.mark.parametrize(
    ("input_type", "given", "output"),
    [("strings", "abc", "str 3"), ("bytes", "/wA=", "bytes 2"), ("integers", [1, 2], "ndarray 2")],
)
def test_each_input_type_reaches_the_closure_as_in_clipper(clipper, input_type, given, output) -> None:
    def described(inputs):
        return [f"{type(one).__name__} {len(one)}" for one in inputs]

    create_endpoint(clipper, "kinds", input_type, described, slo_micros=SLO, base_image="any")
    assert ask(clipper, "kinds", input=given)["output"] == output


def test_a_closure_gets_no_more_than_its_batch_size(clipper) -> None:
    def checked(inputs):
        assert len(inputs) <= 3
        return [str(row[0]) for row in inputs]

    create_endpoint(clipper, "small", "integers", checked, slo_micros=SLO, base_image="any", batch_size=3)
    found = ask(clipper, "small", input_batch=[[number] for number in range(8)])["batch_predictions"]
    assert [one["output"] for one in found] == list(range(8))


def test_the_unchanged_connection_deploys_a_file(manager, clipper) -> None:
    plain = clipper_admin.ClipperConnection(manager)
    plain.connect()
    plain.register_application("digits", "floats", "none", SLO)
    plain.deploy_model("digits", "1", "floats", str(ROOT / "examples" / "digits" / "digits.onnx"))
    plain.link_model_to_app("digits", "digits")
    assert ask(plain, "digits", input=[0.0] * 64)["output"]["label"] in range(10)
    plain.register_model("other", "1", "strings")
    with pytest.raises(clipper_admin.ClipperException, match="incompatible input_type 'strings'"):
        plain.link_model_to_app("digits", "other")


def test_the_guide_of_bentoml(clipper, tmp_path) -> None:
    import sklearn
    from sklearn import datasets, svm

    (tmp_path / "IrisClassifier" / "artifacts").mkdir(parents=True)
    for name, text in BUNDLE.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "requirements.txt").write_text(f"bentoml==0.13.1\nscikit-learn=={sklearn.__version__}\n")
    model = svm.SVC(gamma="scale").fit(*datasets.load_iris(return_X_y=True))
    (tmp_path / "IrisClassifier" / "artifacts" / "model.pkl").write_bytes(pickle.dumps(model))

    clipper.register_application("bentoml-test", "floats", "default_pred", SLO)
    name, version = deploy_bentoml(clipper, str(tmp_path), "predict_clipper")
    assert (name, version) == ("irisclassifier-predict-clipper", "20191113154121-e7d3ce")
    assert clipper.get_all_models() == [f"{name}:{version}"]
    clipper.link_model_to_app("bentoml-test", name)
    answer = ask(clipper, "bentoml-test", input=[6.5, 3.0, 5.8, 2.2])
    assert answer == {"query_id": answer["query_id"], "output": 2, "default": False}

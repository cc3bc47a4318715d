# Runs the framework guides, and compares the predictions with those of the frameworks.
#
# Run by `scripts/test --models`. The cluster installs what the pages say, from the package index.
from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pandas
import pytest

from tests.cluster.serving.support import post, tensors
from tests.models.reader import DOCS, answers, blocks, follow
from tests.models.samples import from_hub, iris, photos
from tests.support.python_models import write

pytestmark = pytest.mark.usefixtures("folder")

EXAMPLES = DOCS.parent / "examples"


@pytest.fixture
def address(cluster):
    return cluster.json("members")[0]["http"]


@pytest.fixture
def _passengers(folder):
    shutil.copy(EXAMPLES / "passengers.csv", ".")


def scored(*columns):
    return pandas.read_csv("scored.csv")[list(columns)].to_numpy()


@pytest.mark.usefixtures("_passengers")
def test_scikit_learn(cluster, compare, address):
    said = follow("guides/trained-models.md", "scikit-learn", check=True)
    assert cluster.json("models", "survival")["batched"] is not False

    follow("guides/predictions.md", "Score a table", address, check=True)  # these go on with this model
    follow("guides/new-versions.md", "Check its outputs")
    follow("guides/new-versions.md", "Roll it out", address, check=True)
    model, table = said["model"], said["table"]
    assert scored("label").ravel().tolist() == model.predict(table).tolist()
    compare("joblib", scored("probability_no", "probability_yes"), model.predict_proba(table))


@pytest.mark.usefixtures("_passengers")
def test_xgboost(compare):
    said = follow("guides/trained-models.md", "XGBoost", check=True)
    compare("XGBoost's file", scored("probability_no", "probability_yes"), said["model"].predict_proba(said["columns"]))


@pytest.mark.usefixtures("_passengers")
def test_lightgbm(compare):
    said = follow("guides/trained-models.md", "LightGBM", check=True)
    compare("LightGBM's file", scored("output").ravel(), said["model"].predict(said["columns"]))


@pytest.mark.usefixtures("_passengers")
def test_catboost(compare):
    said = follow("guides/trained-models.md", "CatBoost", check=True)
    compare(
        "CatBoost's file", scored("probability_no", "probability_yes"), said["model"].predict_proba(said["columns"])
    )


def test_model_toml(cluster):
    from xgboost import XGBClassifier

    table = iris().iloc[:, ::-1]
    table.to_csv("iris.csv", index=False)
    XGBClassifier().fit(table.drop(columns="species"), table["species"].factorize()[0]).save_model("iris.ubj")
    cluster.command("deploy", "iris", str(Path("iris.ubj").resolve()))
    follow("concepts/models.md", "model.toml")
    (output,) = cluster.json("predict", "iris", "[5.1, 3.5, 1.4, 0.2]")["outputs"]
    assert [best["label"] for best in output["probabilities"]] == ["setosa"]


def test_batch_jobs():
    shutil.copytree(EXAMPLES / "digits", ".", dirs_exist_ok=True)
    follow("guides/predictions.md", "Run a batch job", check=True)
    assert len(answers()) == 1797


def test_python_models():
    follow("guides/your-project.md", "Python models", check=True)


def test_pytorch(compare):
    from_hub("timm/resnet18.a1_in1k", "*.safetensors")
    timm, torch = pytest.importorskip("timm"), pytest.importorskip("torch")
    images = photos("holiday")
    write(Path(), {"photos.requirements.txt": ""})  # the nodes have PyTorch
    model = follow("integrations/frameworks.md", "PyTorch")["model"]
    prepare = timm.data.create_transform(**timm.data.resolve_model_data_config(model), is_training=False)
    with torch.inference_mode():
        compare("exported ResNet-18", answers(), model(torch.stack(list(map(prepare, images)))).numpy())


def test_tensorflow(compare):
    iris().to_csv("iris.csv", index=False)
    write(Path(), {"iris.requirements.txt": "", "saved/requirements.txt": ""})  # 1.3 GB would be unpacked twice
    said = follow("integrations/frameworks.md", "TensorFlow and Keras")
    expected = said["model"].predict(said["columns"])
    compare("Keras", answers(), expected)
    compare("SavedModel", answers("saved.jsonl"), expected)


def test_mlflow(compare):
    said = follow("integrations/mlflow.md", "Deploy a model")
    compare("MLflow", answers(), said["model"].predict(said["columns"]))


def test_mlserver(address, compare):
    said = follow("integrations/other-servers.md", "MLServer")
    model, rows = said["model"], said["rows"]
    request = {"inputs": [{"name": "x", "datatype": "FP64", "shape": list(rows.shape), "data": rows.tolist()}]}
    found = tensors(post(address, "/v2/models/iris/infer", request))
    assert found["predict"] == ("INT64", [150, 1], model.predict(rows).tolist())
    compare("a folder of MLServer", np.reshape(found["predict_proba"][2], (-1, 3)), model.predict_proba(rows))


def test_a_runtime_of_mlserver(cluster, address):
    runtime = """
        import numpy as np
        from mlserver import MLModel
        from mlserver.codecs import decode_args
        from mlserver.utils import get_model_uri

        class Scaled(MLModel):
            async def load(self):
                self.factor = np.loadtxt(await get_model_uri(self.settings))
                return True

            @decode_args
            async def predict(self, rows: np.ndarray) -> np.ndarray:
                return rows.sum(axis=0) * self.factor
    """
    settings = {"implementation": "models.Scaled", "parameters": {"uri": "./factor.txt"}}
    write(Path("scaled"), {"models.py": runtime, "model-settings.json": json.dumps(settings), "factor.txt": "10"})
    cluster.command("deploy", "scaled", str(Path("scaled").resolve()), "--workers", "1")
    request = {
        "id": "7",
        "inputs": [{"name": "rows", "datatype": "INT32", "shape": [3, 2], "data": [1, 2, 3, 4, 5, 6]}],
    }
    answer = post(address, "/v2/models/scaled/infer", request)
    assert (answer["id"], answer["model_name"]) == ("7", "scaled")
    assert tensors(answer) == {"output-0": ("FP64", [2, 1], [90, 120])}
    for row in ({"rows": [1, 2]}, [1, 2]):
        assert post(address, "/models/scaled", row)["outputs"] == [[[10], [20]]]


def test_torchserve(compare, monkeypatch):
    from_hub("timm/resnet18.a1_in1k", "*.safetensors")
    torch, steps = pytest.importorskip("torch"), pytest.importorskip("torchvision.transforms")
    # The page needs a release before 2.16, in which these were public.
    for module, name in (("_trace", "trace"), ("_serialization", "save"), ("_serialization", "load")):
        monkeypatch.setattr(torch.jit, name, getattr(pytest.importorskip(f"torch.jit.{module}"), name), raising=False)
    images = photos("holiday")
    write(Path(), {"photos.requirements.txt": ""})
    model = follow("integrations/other-servers.md", "TorchServe")["model"]
    normalize = steps.Normalize([0.485, 0.456, 0.406], [0.229, 0.224, 0.225])
    prepare = steps.Compose([steps.Resize(256), steps.CenterCrop(224), steps.ToTensor(), normalize])
    with torch.inference_mode():
        scores, places = model(torch.stack(list(map(prepare, images)))).softmax(1).topk(5)
    assert [list(map(int, answer)) for answer in answers()] == places.tolist()
    compare("an archive of TorchServe", [list(answer.values()) for answer in answers()], scores)


def test_a_handler_of_torchserve(cluster, address):
    handler = """
        from ts.torch_handler.base_handler import BaseHandler

        class Handler(BaseHandler):
            def initialize(self, context):
                self.factor = int(open(context.system_properties["model_dir"] + "/factor.txt").read())

            def handle(self, data, context):
                context.metrics.add_counter("Asked", 1)
                if isinstance(data[0]["body"], bytearray) and b"blob" in data[0]["body"]:
                    return [b"\\xff"]
                return [{"product": data[0]["body"]["n"] * self.factor}]
    """
    write(
        Path(),
        {"handler.py": handler, "factor.txt": "3", "times.requirements.txt": "", "n.jsonl": '{"n":1}\n{}\n{"n":2}'},
    )
    how = ["--model-name", "times", "--version", "1", "--handler", "handler.py", "--extra-files", "factor.txt"]
    subprocess.run([str(Path(sys.executable).with_name("torch-model-archiver")), *how], check=True)
    cluster.command("deploy", "times", str(Path("times.mar").resolve()), "--workers", "1")
    assert post(address, "/models/times", {"n": 5})["outputs"] == [{"product": 15}]
    assert post(address, "/models/times", {"blob": 1})["outputs"] == [{"b64": "/w=="}]
    cluster.command(
        "infer", "times", str(Path("n.jsonl").resolve()), "-o", str(Path("out").resolve()), "--max-errors", "1"
    )
    one, bad, two = map(json.loads, Path("out").read_text().splitlines())
    assert (one["output"], two["output"], "KeyError" in bad["error"]) == ({"product": 3}, {"product": 6}, True)


def test_bentoml(address, monkeypatch, tmp_path_factory):
    monkeypatch.setenv("BENTOML_HOME", str(tmp_path_factory.mktemp("bentoml")))
    monkeypatch.setenv("BENTOML_DO_NOT_TRACK", "true")
    follow("integrations/other-servers.md", "BentoML")
    assert post(address, "/models/greeter", [{"name": "Ann", "times": 2}, "Bo"])["outputs"] == [
        "Hello, Ann! Hello, Ann! ",
        "Hello, Bo! ",
    ]


def test_the_folder_of_a_bento_with_a_stored_model(cluster, address, tmp_path_factory):
    service = """
        import bentoml

        @bentoml.service
        class Reader:
            stored = bentoml.models.BentoModel("word:latest")

            @bentoml.api
            def read(self, text: str) -> str:
                return text + open(self.stored.path_of("word.txt")).read()
    """
    build = """
        import bentoml

        with bentoml.models.create("word") as model, open(model.path_of("word.txt"), "w") as file:
            file.write("!")
        print(bentoml.build("service:Reader", python={"lock_packages": False}).path)
    """
    write(Path(), {"service.py": service, "build.py": build})
    own = os.environ | {"BENTOML_HOME": str(tmp_path_factory.mktemp("bentoml")), "BENTOML_DO_NOT_TRACK": "true"}
    said = subprocess.run([sys.executable, "build.py"], env=own, check=True, capture_output=True, text=True).stdout
    folder = write(Path(said.splitlines()[-1]), {"requirements.txt": ""})
    cluster.command("deploy", "reader", str(folder), "--workers", "1")
    assert post(address, "/models/reader", ["Hi"])["outputs"] == ["Hi!"]


@pytest.mark.parametrize("page", ["concepts/models.md", "guides/trained-models.md", "guides/new-versions.md"])
def test_all_commands_of_the_pages_are_followed(page):
    followed = re.findall(rf'follow\("{page}", "(.*?)"', Path(__file__).read_text("utf-8"))
    run = {code for section in followed for code in blocks(page, section, "bash")}
    assert set(blocks(page, language="bash")) == run

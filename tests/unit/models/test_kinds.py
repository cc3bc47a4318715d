# Which kind a path is, what it needs, and kinds of other packages. `scripts/test --models` has the
# libraries.
# ruff: noqa: F811
from __future__ import annotations

import json
import re
import sys
import tomllib
import zlib
from pathlib import Path

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models import kinds
from idunno.models.kinds import find_model
from idunno.models.requirements import PREFER
from idunno.runner.adapters.code_errors import reason
from idunno.scheduler.state.kinds import check_kind
from tests.models.reader import DOCS
from tests.support.python_models import serve, write  # noqa: F401
from tests.support.worker import zipped

PICKLE = b"\x80\x04\x8c\x10lightgbm.sklearn\x94\x8c\x10_sklearn_version\x94\x8c\x051.3.2\x94"
MLMODEL = "flavors:\n  python_function:\n    loader_module: mlflow.sklearn\nmlflow_version: 1.9.0\n"
CONDA = "dependencies:\n- pip\n- pip:\n  - scikit-learn==1.5.0\nname: mlflow-env\n"
HDF5 = b"\x89HDF\r\n\x1a\nGCOL\1\0\0\0\0\x10\0\0\0\0\0\0\1\0\0\0\0\0\0\0\6\0\0\0\0\0\0\0"
MANIFEST = json.dumps({"model": {"handler": "image_classifier", "requirementsFile": "r.txt"}}).encode()
BUNDLE = """\
    version: 0.13.2
    metadata:
      service_name: Scaler
      module_file: scaler.py
    apis:
    - name: table
      input_type: DataframeInput
    - name: clipper
      input_type: ClipperFloatsInput
    - name: one
    artifacts:
    - name: factors
"""
SERVICE = """
    import bentoml
    from bentoml.adapters import ClipperFloatsInput, DataframeInput, JsonInput
    from bentoml.service.artifacts.common import JSONArtifact

    @bentoml.env(infer_pip_packages=True)
    @bentoml.artifacts([JSONArtifact("factors")])
    class Scaler(bentoml.BentoService):
        @bentoml.api(input=DataframeInput(columns=["a", "b"]), batch=True)
        def table(self, frame):
            return frame.to_numpy() @ self.artifacts.factors

        @bentoml.api(input=ClipperFloatsInput())
        def clipper(self, inputs):
            return [str(row.dtype) for row in inputs]

        @bentoml.api(input=JsonInput())
        def one(self, value):
            return list(value)
"""


def settings(implementation, **parameters):
    return json.dumps({"implementation": implementation, "parameters": parameters})


def needs(found):
    (file,) = (file for file in found.files if file.name == "requirements.txt")
    lines = (file.content if file.path is None else file.path.read_bytes()).decode().splitlines()
    return [line.partition(" ;")[0] for line in lines if not line.startswith(PREFER)]


@pytest.mark.parametrize(
    ("files", "kind", "packages"),
    [
        ({"m.pkl": zlib.compress(PICKLE)}, "sklearn", "scikit-learn==1.3.2 pandas lightgbm numpy<2 joblib"),
        ({"m.pkl": PICKLE, "requirements.txt": "mine"}, "sklearn", "mine"),
        (
            {"m.json": '{"learner":{},"version":[3,0,1]}'},
            "xgboost",
            "xgboost-cpu==3.0.1 xgboost==3.0.1 pandas scikit-learn",
        ),
        ({"m.bst": "tree\nversion=v4\n", "notes.txt": "x"}, "lightgbm", "lightgbm>=4 pandas"),
        ({"m.pt2": zipped({"m/models/model.json": b'{"torch_version": "2.9.1+cu128"}'})}, "pytorch", "torch==2.9.1"),
        ({"2/saved_model.pb": "x"}, "tensorflow", "tensorflow-cpu tensorflow numpy<2.6"),
        (
            {"m.pt": zipped({"m/constants.pkl": b"", "m/code/a.py": b"ops.torchvision.nms(x)"})},
            "pytorch",
            "torch<2.16 torchvision",
        ),
        ({"m.h5": HDF5 + b"2.15.0\0\0"}, "keras", "tf-keras numpy<2.6"),
        ({"m.h5": HDF5 + b"3.10.0\0\0"}, "keras", "keras tensorflow-cpu tensorflow numpy<2.6"),
        ({"m.keras": zipped({"metadata.json": b'{"keras_version": "2.18.0"}'})}, "keras", "tf-keras numpy<2.6"),
        (
            {"MLmodel": MLMODEL, "conda.yaml": CONDA, "model.pkl": PICKLE},
            "mlflow",
            "scikit-learn==1.5.0 mlflow==1.9.0 setuptools<82",
        ),
        ({"MLmodel": MLMODEL, "requirements.txt": "mlflow==2.9.2"}, "mlflow", "mlflow==2.9.2 setuptools<82"),
        ({"MLmodel": MLMODEL, "requirements.txt": "mlflow==2.16.0\n#kept"}, "mlflow", "mlflow==2.16.0 #kept"),
        ({"MLmodel": MLMODEL, "requirements.txt": ""}, "mlflow", ""),
        ({"model-settings.json": settings("own.Model"), "requirements.txt": "a # b"}, "mlserver", "a mlserver"),
        ({"model-settings.json": settings("own.Model"), "requirements.txt": ""}, "mlserver", ""),
        (
            {"m.mar": zipped({"MAR-INF/MANIFEST.json": MANIFEST, "r.txt": b"torch==2.2.0"})},
            "torchserve",
            "torch==2.2.0 torchserve pyyaml torchvision",
        ),
        (
            {"bento.yaml": "bentoml_version: 1.4.1", "env/python/requirements.txt": "--index-url x\na==1\n  # via b"},
            "bentoml",
            "a==1 bentoml==1.4.1",
        ),
    ],
)
def test_a_folder_says_its_kind_and_its_packages(tmp_path, files, kind, packages):
    found = find_model(write(tmp_path, files))
    assert (found.runtime, needs(found)) == (kind, packages.split())


@pytest.mark.parametrize("more", [{}, {"model-settings.json": settings("mlserver_mlflow.MLflowRuntime")}])
def test_mlflows_constraints_become_lines_of_its_requirements(tmp_path, more):
    files = {"MLmodel": MLMODEL, "requirements.txt": "a\n-c constraints.txt", "constraints.txt": "b<2  # why"}
    assert needs(find_model(write(tmp_path, files | more))) == ["a", "constraint: b<2"]


def test_a_missing_module_is_explained_by_the_markers_that_excluded_packages(tmp_path):
    lock = 'a; python_version >= "4"\nb==1; python_version >= "4"\nb==2; python_version < "4"\nc; os_name == "nt"'
    assert "exclude a on Python" in reason(ModuleNotFoundError("a"), write(tmp_path, {"requirements.txt": lock}))


def test_only_a_bento_in_its_store_takes_models_from_outside_its_folder(tmp_path):
    said = "models:\n- tag: iris:abc\n"
    write(tmp_path, {"bentos/a/1/bento.yaml": said, "tmp/upload/a/bento.yaml": said, "models/iris/abc/weights": "x"})
    assert "models/iris/abc/weights" in [file.name for file in find_model(tmp_path / "bentos/a/1").files]
    with pytest.raises(InvalidArgument, match="lacks the model iris:abc"):
        find_model(tmp_path / "tmp/upload/a")


@pytest.mark.parametrize(
    ("files", "way_out"),
    [
        ({"a.pkl": PICKLE, "b.pkl": PICKLE}, "has 2 models, a.pkl, b.pkl: deploy one"),
        ({"m.joblib": b"\x1f\x8b\x08\0"}, "damaged"),
        ({"m.keras": b"PK\3\4"}, "damaged"),
        ({"m.pth": PICKLE}, "torch.export.save"),
        ({"m.weights.h5": "x"}, "weights without their model"),
        ({"MLmodel": "flavors: {}"}, "no flavour python_function"),
        ({"m.mar": zipped({"a": b""})}, "torch-model-archiver"),
        ({"m.bento": "x"}, "bentoml export"),
        ({"bento.yaml": "models:\n- tag: iris:abc\n"}, "lacks the model iris:abc"),
        ({"bentofile.yaml": "x"}, "bentoml build"),
        ({"bentoml.yml": BUNDLE}, "entry points table, clipper, one: select one"),
        ({"model-settings.json": "{"}, "is not JSON"),
        ({"model-settings.json": settings("mlserver_sklearn.SKLearnModel", uri="s3://a/b")}, "not in its folder"),
        ({"a/model-settings.json": "", "b/model-settings.json": ""}, "deploy each of these folders"),
    ],
)
def test_what_cannot_be_served_is_refused_with_a_workaround(tmp_path, files, way_out):
    with pytest.raises(InvalidArgument, match=way_out):
        find_model(write(tmp_path, files))


def test_a_bundle_of_the_old_bentoml_answers_at_each_entry_point(tmp_path, serve, monkeypatch):
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    files = {"bentoml.yml": BUNDLE, "Scaler/scaler.py": SERVICE, "Scaler/artifacts/factors.json": "[1, 10]"}
    bundle = write(tmp_path / "bundle", files | {"requirements.txt": "bentoml==0.13.2\npandas==2.0.3"})
    assert needs(find_model(bundle, "table")) == ["pandas==2.0.3", "joblib", "cloudpickle"]
    try:
        assert serve(bundle, api="table")([{"b": 1, "a": 2}]) == serve(bundle, api="table")([2, 1]) == [12]
        assert serve(bundle, api="clipper")([[1], [2]]) == ["float32"] * 2
        assert serve(bundle, api="one")([{"a": 1}, {"b": 2}]) == [["a"], ["b"]]
    finally:
        for name in [name for name in sys.modules if name.partition(".")[0] == "bentoml"]:
            del sys.modules[name]


def test_only_three_built_in_kinds_run_no_code():
    assert [name for name in kinds.BUILT_IN if not kinds.kind(name).runs_code] == ["onnx", "sparkml", "upstream"]


def install_example(site: Path, load: str) -> Path:
    """The plug-in of docs/reference/plugins.md, as pip installs it, and a broken one."""
    module, project, function = re.findall(r"```\w+\n(.*?)```", (DOCS / "reference/plugins.md").read_text(), re.DOTALL)
    module = module.replace(":Polynomial", f":{load}").replace("import Kind", "import Kind, Predictor") + function
    ((name, where),) = tomllib.loads(project)["project"]["entry-points"][kinds.GROUP].items()
    points = f"[{kinds.GROUP}]\n{name} = {where}\nbroken = absent:KIND\n"
    about = {
        "example-1.dist-info/entry_points.txt": points,
        "example-1.dist-info/METADATA": "Name: example\nVersion: 1",
    }
    return write(site, {"polynomials.py": module, **about})


@pytest.mark.parametrize("load", ["Polynomial", "load"])
def test_the_plug_in_of_the_manual_serves_its_files(tmp_path, serve, monkeypatch, load):
    square = write(tmp_path, {"square.poly": "1 0 0"}) / "square.poly"
    with pytest.raises(InvalidArgument, match="must be installed on every node"):
        check_kind("polynomial")
    monkeypatch.syspath_prepend(install_example(tmp_path / "site", load))
    monkeypatch.setattr(kinds, "plugins", kinds.plugins.__wrapped__)
    check_kind("polynomial")
    model = serve(square)
    assert (model([2, 3]), model.signature.kind, model.signature.batched) == ([4, 9], "polynomial", True)
    assert "the plug-in absent:KIND cannot be imported" in find_model(square).notes[0]

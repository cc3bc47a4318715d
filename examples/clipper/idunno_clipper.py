"""Lets scripts for `clipper_admin` use an idunno cluster, without Docker.

See docs/integrations/older-servers.md.
Copy this file beside your script. It needs only `clipper_admin`, and Python 3.6 or later.

    from idunno_clipper import ClipperConnection, IdunnoContainerManager, deploy_bentoml

    clipper = ClipperConnection(IdunnoContainerManager())
"""

import contextlib
import json
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

import clipper_admin
import cloudpickle
import requests
import yaml
from clipper_admin.container_manager import ContainerManager
from clipper_admin.exceptions import ClipperException

DEPLOY_S = 330
"""The cluster gives a model five minutes to be set up."""
BENTOML_TYPES = {"Bytes": "bytes", "Ints": "integers", "Floats": "floats", "Doubles": "doubles", "Strings": "strings"}

# The model.py around a closure. It runs in the sandbox of a worker, and only there is the pickle
# read.
CLOSURE = """\
import pickle
import sys

import numpy as np

NUMBERS = dict(integers=np.int32, floats=np.float32, doubles=np.float64).get({input_type!r})
BATCH_SIZE = {batch_size!r}


def load(folder):
    if sys.version_info[:2] != {python!r}:
        raise RuntimeError("the closure is of Python %d.%d: deploy it with the Python of the nodes" % {python!r})
    return pickle.loads((folder / "func.pkl").read_bytes())


def predict(model, batch: {batch}):
    rows = [np.array(row, NUMBERS) for row in batch] if NUMBERS else batch
    most = BATCH_SIZE if BATCH_SIZE > 0 else len(rows)
    return [answer for at in range(0, len(rows), most) for answer in model(rows[at : at + most])]
"""


class IdunnoContainerManager(ContainerManager):
    """`query` and `admin` are addresses at which a node serves Clipper's API.

    An image is the path of a model as `idunno deploy` takes it. `PATH#NAME` names its entry point.
    """

    def __init__(self, query="localhost:1337", admin="localhost:1338", cluster_name="idunno"):
        self.cluster_identifier, self._query, self._admin = cluster_name, query, admin

    def start_clipper(self, *settings):
        self.connect()

    def connect(self):
        try:
            requests.get(f"http://{self._admin}/admin/ping", timeout=30).raise_for_status()
        except requests.RequestException as error:
            step = f'add "clipper@{self._admin}" to `http` in a node.toml'
            raise ClipperException(f"no node serves Clipper's API at {self._admin}: {step} ({error})") from None

    def deploy_model(self, name, version, input_type, image, num_replicas=1):
        path, _, api = (image, "", "") if os.path.exists(image) else image.rpartition("#")
        path = Path(path or image)
        if not path.exists():
            raise ClipperException(f"there is no {image}: without Docker, an image is the path of a model")
        found = [one for one in sorted(path.rglob("*")) if one.is_file() and "__pycache__" not in one.parts]
        named = {path.name: path} if path.is_file() else {one.relative_to(path).as_posix(): one for one in found}
        self._ask(
            "deploy_model",
            {name: ("file", one.read_bytes()) for name, one in named.items()},
            model_name=name,
            model_version=version,
            input_type=input_type,
            num_replicas=num_replicas,
            api=api,
            is_file=path.is_file(),
        )

    def get_num_replicas(self, name, version):
        return self._ask("get_num_replicas", model_name=name, model_version=version).json()

    def set_num_replicas(self, name, version, input_type, image, num_replicas):
        self._ask("set_num_replicas", model_name=name, model_version=version, num_replicas=num_replicas)

    def stop_models(self, models):
        """The connection deletes these versions next, and that ends their processes."""

    def stop_all_model_containers(self):
        """As `stop_models`."""

    def stop_all(self, graceful=True):
        """Remove all of Clipper's applications and models. The cluster keeps running."""
        for name in self._ask("get_all_applications", verbose=False).json():
            self._ask("delete_app", name=name)
        for one in self._ask("get_all_models", verbose=True).json():
            self._ask("delete_versioned_model", model_name=one["model_name"], model_version=one["model_version"])

    def get_logs(self, logging_dir):
        raise ClipperException("the logs stay on the nodes: `idunno grep MODEL` searches them")

    def get_admin_addr(self):
        return self._admin

    def get_query_addr(self):
        return self._query

    def get_metric_addr(self):
        return self._query

    def _ask(self, route, files=None, **given):
        data = {"request": json.dumps(given)} if files else json.dumps(given)
        response = requests.post(f"http://{self._admin}/admin/{route}", data=data, files=files, timeout=DEPLOY_S)
        if not response.ok:
            raise ClipperException(f"Received error status code: {response.status_code} and message: {response.text}")
        return response


class ClipperConnection(clipper_admin.ClipperConnection):
    """Builds no images, so that `deploy_python_closure` and `build_and_deploy_model` need no
    Docker."""

    def build_and_deploy_model(
        self,
        name,
        version,
        input_type,
        model_data_path,
        base_image,
        labels=None,
        container_registry=None,
        num_replicas=1,
        batch_size=-1,
        pkgs_to_install=None,
    ):
        with _built(Path(model_data_path), input_type, pkgs_to_install, batch_size) as folder:
            self.deploy_model(name, version, input_type, str(folder), labels, num_replicas, batch_size)


def deploy_bentoml(clipper_conn, bundle_path, api_name, model_name=None, labels=None):
    """As `bentoml.clipper.deploy_bentoml`. Returns the name and the version of the model."""
    said = yaml.safe_load((Path(bundle_path) / "bentoml.yml").read_text(encoding="utf-8"))
    api = next((one for one in said["apis"] if one["name"] == api_name), {})
    adapter = re.fullmatch(r"Clipper(\w+?)(Input|Handler)", api.get("input_type") or api.get("handler_type") or "")
    if adapter is None:
        raise ClipperException(f"the bundle has no API {api_name} that takes one of Clipper's input types")
    name = _as_name(model_name or f"{said['metadata']['service_name']}-{api_name}")
    version = _as_name(str(said["metadata"]["service_version"]))
    clipper_conn.deploy_model(name, version, BENTOML_TYPES[adapter.group(1)], f"{bundle_path}#{api_name}", labels)
    return name, version


def _as_name(text):
    return re.sub(r"[^a-z0-9]", "-", text.lower())


@contextlib.contextmanager
def _built(data, input_type, packages, batch_size):
    """A copy of the folder, as a model that idunno takes."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary) / "model"
        shutil.copytree(str(data), str(folder))
        if packages:
            (folder / "requirements.txt").write_text("\n".join([*packages, ""]))
        if (folder / "func.pkl").exists():
            if len(list(data.iterdir())) > 1:
                raise ClipperException("only closures need no image: `idunno deploy` takes the saved model itself")
            # Only the cloudpickle that wrote a pickle is sure to read it.
            shutil.copytree(os.path.dirname(cloudpickle.__file__), str(folder / "cloudpickle"))
            kind = {"i": "integers", "f": "floats", "d": "doubles", "s": "strings", "b": "bytes"}[input_type[0]]
            batch = {"strings": "list[str]", "bytes": "list[bytes]"}.get(kind, "list")
            text = CLOSURE.format(
                input_type=kind, python=tuple(sys.version_info[:2]), batch=batch, batch_size=batch_size
            )
            (folder / "model.py").write_text(text)
        yield folder

# The same requests to MLflow's own scoring server and to idunno.
from __future__ import annotations

import http.client
import io
import json
import re
import socket
import threading

import numpy as np
import pandas
import pytest

from tests.cluster.harness import Cluster, free_ports, until

JSON, CSV, PARQUET = "application/json", "text/csv", "application/vnd.apache.parquet"
ROWS = pandas.DataFrame({"x": [3.0, 6.0, 9.0, 30.0]})
TABLE = pandas.DataFrame(np.random.default_rng(0).normal(size=(50, 3)), columns=list("abc"))


def save_models(folder):
    import mlflow.onnx
    import mlflow.sklearn
    from mlflow.models import ModelSignature, infer_signature
    from mlflow.types import ColSpec, Schema
    from mlflow.types.schema import Array
    from skl2onnx import to_onnx
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.linear_model import Ridge

    def save(name, function, signature):
        class Model(mlflow.pyfunc.PythonModel):
            def predict(self, context, model_input, params=None):
                return function(model_input, params)

        mlflow.pyfunc.save_model(folder / name, python_model=Model(), signature=signature, pip_requirements=[])

    def columns(*specs):
        return ModelSignature(inputs=Schema([ColSpec(*spec[:2], required=len(spec) == 2) for spec in specs]))

    def echo(rows, _):
        return [
            " ".join(f"{name}={cell!r}" for name, cell in row.items()) for row in rows.astype(object).to_dict("records")
        ]

    def shaped(rows, params):
        x = rows["x"]
        shapes = {
            "series": x,
            "frame": rows.assign(y=x * 2),
            "dict": {"y": x.to_numpy()},
            "text": "one",
            "nan": [np.nan],
        }
        return shapes[params["shape"]]

    params = {"factor": 1.0, "tag": "a", "top_k": 1, "stop": ["x"]}
    save(
        "scale",
        lambda rows, p: [f"{x * p['factor']} {sorted(p.items())}" for x in rows["x"]],
        infer_signature(ROWS, params=params),
    )
    save("roll", lambda rows, _: rows["x"].rolling(3, min_periods=1).mean().to_numpy(), infer_signature(ROWS))
    save("forecast", lambda rows, _: np.arange(rows["x"].iloc[0]), infer_signature(ROWS))
    save("shaped", shaped, infer_signature(ROWS, params={"shape": "series"}))
    save("dated", echo, columns(("datetime", "when"), ("string", "code"), ("long", "n")))
    save(
        "optional",
        echo,
        columns(("string", "code"), ("long", "id", False), (Array(ColSpec("long").type), "ids", False)),
    )
    save("binary", echo, columns(("binary", "blob"), ("double", "x")))
    save("tensor", lambda array, _: array.sum(axis=1), infer_signature(np.zeros((1, 2, 2), "float32")))
    save(
        "chat", lambda rows, p: {"said": rows["prompt"][0] * p["n"]}, infer_signature({"prompt": "a"}, params={"n": 1})
    )
    forest = RandomForestClassifier(3, random_state=0).fit(TABLE, (TABLE > 0).astype(int).to_numpy())
    options = {"signature": infer_signature(TABLE), "serialization_format": "cloudpickle", "pip_requirements": []}
    mlflow.sklearn.save_model(forest, folder / "multi", pyfunc_predict_fn="predict_proba", **options)
    mlflow.sklearn.save_model(ridge := Ridge().fit(TABLE, TABLE["a"]), folder / "ridge", **options)
    mlflow.onnx.save_model(to_onnx(ridge, TABLE.to_numpy("float32")), folder / "onnx", pip_requirements=[])


class Servers:
    """MLflow serves each model below /models/NAME, as idunno does. One is deployed at a time."""

    def __init__(self, folder, cluster, app, ports):
        self.folder, self.cluster, self._app, self._current = folder, cluster, app, ""
        self.theirs, self.ours, self.bound = ports

    def use(self, model):
        import mlflow.pyfunc
        from mlflow.pyfunc import scoring_server

        if model != self._current:
            if self._current:
                self.cluster.look("undeploy", self._current, "--yes")
            self._current = model
            self._app.mount(f"/models/{model}", scoring_server.init(mlflow.pyfunc.load_model(str(self.folder / model))))
            (self.folder / model / "requirements.txt").write_text("")  # the nodes' own packages
            self.cluster.look("deploy", model, str(self.folder / model))
        return f"/models/{model}"


def call(port, path, body=None, kind=JSON, **headers):
    """The status, and the body as JSON with rounded numbers if it is that."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    content = json.dumps(body) if isinstance(body, dict | list) else body
    connection.request("GET" if body is None else "POST", path, content, {"Content-Type": kind, **headers})
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    is_json = text.startswith(("{", "["))
    return response.status, json.loads(
        text, parse_float=lambda n: round(float(n), 5), parse_constant=str
    ) if is_json else text


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    import uvicorn
    from fastapi import FastAPI

    folder, first, app = tmp_path_factory.mktemp("mlflow"), free_ports(2), FastAPI()
    with (
        pytest.MonkeyPatch.context() as patch,
        socket.create_server(("127.0.0.1", 0)) as listener,
        Cluster(1) as cluster,
    ):
        patch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
        patch.setenv("_MLFLOW_IS_IN_SERVING_ENVIRONMENT", "false")  # its server sets this
        save_models(folder)
        settings = cluster.directory / "n1" / "node.toml"
        others = re.sub(r"(?m)^http *=.*\n", "", settings.read_text())
        settings.write_text(f'http = ["127.0.0.1:{first}", "mlflow:scale@127.0.0.1:{first + 1}"]\n{others}')
        cluster.down()
        cluster.up()
        server = uvicorn.Server(uvicorn.Config(app, log_level="critical"))
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            until(lambda: server.started or None, "MLflow's server")
            yield Servers(folder, cluster, app, (listener.getsockname()[1], first, first + 1))
        finally:
            server.should_exit = True
            thread.join(30)


def parquet(frame):
    frame.to_parquet(file := io.BytesIO())
    return file.getvalue()


RECORDS = {"dataframe_records": ROWS.to_dict("records")}
DATED = {"when": "2026-03-04T10:00:00+02:00", "code": "007", "n": 1}
SAME_OUTPUTS = [
    ("ridge", {"dataframe_split": TABLE[:3].to_dict("split")}, JSON),
    ("ridge", {"instances": TABLE[:3].to_dict("records")}, JSON),
    ("ridge", {"inputs": TABLE[:3].to_dict("list")}, f"{JSON}; charset=UTF-8"),
    ("ridge", TABLE[["c", "a", "b"]].to_csv(index=False), CSV),
    ("ridge", parquet(TABLE), PARQUET),
    ("scale", RECORDS, JSON),
    ("scale", RECORDS | {"params": {"factor": 10.0, "tag": "007", "top_k": 5, "stop": ["a", "b"]}}, JSON),
    ("roll", {"inputs": ROWS.to_dict("records")}, JSON),
    ("forecast", {"dataframe_records": [{"x": 4.0}]}, JSON),
    ("multi", "a,b,c\n1,-1,1\n", CSV),
    ("dated", {"inputs": [DATED]}, JSON),
    ("dated", {"inputs": [DATED | {"when": "2026-03-04T10:00:00Z"}]}, JSON),
    ("dated", "when,code,n\n20260304,2.0,1\n20260305,1e3,2\n20260306,true,3\n20260307,+4930123,4\n", CSV),
    ("optional", "code,id\n1.10,1\n2.50,2\n", CSV),
    ("optional", {"dataframe_records": [{"code": "a", "id": 1}, {"code": "b"}]}, JSON),
    ("binary", {"dataframe_records": [{"blob": "aGVsbG8=", "x": 1.0}]}, JSON),
    ("tensor", {"instances": [[[1, 2], [3, 4]], [[5, 6], [7, 8]]]}, JSON),
]
"""Requests that also give MLflow's outputs at /models/NAME."""
OTHERS = [
    *(
        ("shaped", RECORDS | {"params": {"shape": one}}, JSON)
        for one in ("series", "frame", "dict", "text", "nan", "?")
    ),
    ("dated", {"dataframe_records": [DATED]}, JSON),
    ("chat", {"prompt": "ab", "n": 2}, JSON),
    ("onnx", {"inputs": [[1.0, 2.0, 3.0], [0.0, 1.0, 0.5]]}, JSON),
    ("onnx", {"dataframe_split": TABLE[:2].to_dict("split")}, JSON),
    ("optional", {"dataframe_records": [{"code": "a", "ids": [1, 2]}]}, JSON),
    ("ridge", pandas.concat([TABLE] * 100).to_csv(index=False), CSV),
    ("ridge", '{"dataframe_records": [{"a": NaN, "b": 1, "c": 1}]}', JSON),
    *(("scale", RECORDS | {"params": one}, JSON) for one in ({"unknown": 1}, {"factor": "x"}, [1], None)),
    *(("scale", one, JSON) for one in ("{", "", [1], {"x": 1}, {"inputs": {"y": [1]}}, RECORDS | {"inputs": []})),
    *(("scale", RECORDS, kind) for kind in ("text/plain", f"{JSON}; format=pandas-split", f"{JSON}; charset=utf-16")),
]
CASES = sorted([*((*one, True) for one in SAME_OUTPUTS), *((*one, False) for one in OTHERS)], key=lambda one: one[0])


@pytest.mark.parametrize(("model", "body", "kind", "is_plain"), CASES, ids=[case[0] for case in CASES])
def test_a_request_gets_the_response_of_mlflows_server(servers, model, body, kind, is_plain):
    base = servers.use(model)
    (status, theirs), ours = (call(port, f"{base}/invocations", body, kind) for port in (servers.theirs, servers.ours))
    if status == 200 or isinstance(theirs, str):
        assert ours == (status, theirs)
    else:
        assert (ours[0], ours[1]["error_code"], bool(ours[1]["message"])) == (status, theirs["error_code"], True)
    if is_plain:
        assert status == 200
        _, plain = call(servers.ours, base, body, kind)
        assert plain.get("outputs", plain) == theirs["predictions"]


def test_an_address_for_one_model_needs_no_other_change(servers):
    base, body = servers.use("scale"), RECORDS | {"params": {"factor": 2.0}}
    for path, content in (("/ping", None), ("/health", None), ("/version", None), ("/invocations", body)):
        assert call(servers.bound, path, content) == call(servers.theirs, base + path, content)
    wanted = call(servers.theirs, f"{base}/invocations", body)
    assert call(servers.bound, "/invocations?factor=2", ROWS.to_csv(index=False), CSV) == wanted
    assert call(servers.bound, "/invocations", body, **{"Idempotency-Key": "one"}) == wanted
    tensors = {"inputs": [{"name": "x", "datatype": "FP64", "shape": [4], "data": ROWS["x"].tolist()}]}
    _, said = call(servers.bound, "/v2/models/scale/infer", tensors | {"parameters": {"factor": 2.0}})
    assert said["outputs"][0]["data"] == wanted[1]["predictions"]
    status, said = call(servers.ours, "/models/nothing/invocations", body)
    assert (status, said["error_code"]) == (404, "RESOURCE_DOES_NOT_EXIST")

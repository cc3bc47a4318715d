# Parameters on their way from each protocol to the model's process.
from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.ipc import inference as ipc
from idunno.models import invocations, options
from idunno.models.signature import Parameter
from idunno.node.directory.config import http_addresses
from idunno.scheduler.api.applications import Application, Stage, Variant
from tests.unit.gateway.protocols.echo_models import ECHO, TENSORS, Models


@pytest.mark.parametrize(
    ("path", "body", "value"),
    [
        ("/models/echo?k=5", "hi", "5"),
        ("/models/echo?k=5&k=6", "hi", ["5", "6"]),
        ("/models/echo", {"text": "hi", "k": 5}, 5),
        ("/models/echo", {"inputs": "hi", "parameters": {"k": 5}}, 5),
        ("/models/echo", {"inputs": ["hi"], "params": {"k": 5}}, 5),
        ("/v2/models/echo/infer", TENSORS | {"parameters": {"k": 5, "timeout": 9_000_000, "priority": 1}}, 5),
        ("/v2/models/echo/infer?k=5", TENSORS, "5"),
    ],
)
async def test_a_declared_parameter_reaches_the_model(path, body, value):
    models = Models()
    status, said = models.ask(path, body)
    assert (status, "note" in said, "parameters" in said) == (200, False, False)
    ((_, chosen, content),) = models.got
    assert (chosen.params | chosen.offered, b'"k"' in content) == ({"k": value}, False)


async def test_a_field_beside_a_file_is_a_parameter():
    models, field = Models(), '--b\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'
    form = field.format("file", '; filename="a.txt"', "hi") + field.format("k", "", "5") + "--b--"
    assert models.ask("/models/echo", form, "Content-Type: multipart/form-data; boundary=b\r\n")[0] == 200
    assert models.got[0][1:] == (options.Options(offered={"k": "5"}), b"hi")


async def test_an_unknown_parameter_gets_a_note_or_is_refused():
    models, note = Models(), "ignored the parameter z: the model takes k, timeout"
    assert models.ask("/models/echo?z=1", "hi")[1]["note"] == note
    assert models.ask("/models/echo", {"inputs": ["hi"], "parameters": {"z": 1}})[1]["note"] == note
    assert models.ask("/v2/models/echo/infer", TENSORS | {"parameters": {"z": 1}})[1]["parameters"] == {"warning": note}
    assert models.ask("/models/digits?z=1", [1, 2, 3, 4])[1]["note"].endswith("the model takes none")
    assert models.ask("/models/echo?z=%FF&%FE", "hi")[0] == 200
    assert models.ask("/models/echo?k=%FF", "hi")[0] == 400
    assert all(chosen == options.NO_OPTIONS for _, chosen, _ in models.got)
    status, said = models.ask("/models/echo", {"inputs": ["hi"], "params": {"z": 1}})
    assert (status, said["error"]) == (400, "the model has no parameter z: it takes k, timeout")
    assert "twice" in models.ask("/models/echo?k=1", {"text": "hi", "k": 2})[1]["error"]


async def test_the_process_decides_if_an_earlier_release_stored_the_signature():
    models = Models(echo=replace(ECHO, parameters=(), has_all_parameters=False))
    assert "note" not in models.ask("/models/echo?k=1", {"inputs": "hi", "parameters": {"z": 2}})[1]
    assert models.got[0][1].offered == {"k": "1", "z": 2}


async def test_each_stage_gets_the_parameters_that_its_model_declares():
    models = Models(last=replace(ECHO, parameters=(Parameter("n"), Parameter("m"))))
    stages = [Stage(variants=[Variant("echo")]), Stage(variants=[Variant("last")])]
    models.service.applications.change([Application(name="both", stages=stages)], [])
    models.value = b'{"text":"ok","m":3}'
    assert models.ask("/models/both?k=1&n=2&z=3", "hi")[1]["note"].startswith("ignored the parameter z:")
    assert [(name, one.offered) for name, one, _ in models.got] == [("echo", {"k": "1"}), ("last", {"n": "2", "m": 3})]


async def test_a_canary_and_the_version_beside_it_get_the_same_parameters():
    models = Models(echo=replace(ECHO, parameters=()))
    route = models.routes["echo"]
    models.routes["echo"] = replace(route, others=(replace(route, version=4, signature=ECHO),), rollout=(4, 100))
    assert models.ask("/models/echo", {"text": "hi", "k": 5})[0] == 200
    assert [(one.version, chosen.offered) for one, (_, chosen, _) in zip(models.asked, models.got, strict=True)] == [
        (4, {"k": 5}),
        (0, {"k": 5}),
    ]


@pytest.mark.parametrize("tag", ["rows-with-options", "bodies-with-options"])
def test_a_batch_with_options_from_a_gateway_of_0_8_0_is_read(tag):
    fields = {"id": 1, "rules": "", "kind": "", "rows": [1], "sizes": [4], "tensors": False, "left_s": 1.0}
    sent = ipc.encode({"type": tag, "apart": True, "options": b"{}", **fields})
    assert ipc.decode_request(sent).options == b"{}"


async def test_mlserver_clients_use_its_versions_names_and_codecs():
    models = Models(echo=replace(ECHO, kind="mlserver", stated_version="v0.1.0"))
    encoded = {"inputs": [TENSORS["inputs"][0] | {"parameters": {"content_type": "base64"}}]}
    said = models.ask("/v2/models/echo/versions/v0.1.0/infer", encoded)[1]
    assert (said["model_version"], json.loads(models.got[0][2])) == ("v0.1.0", {"text": "hi"})
    assert [(one["name"], one["shape"]) for one in said["outputs"]] == [("output-1", [1, 1])]
    said = models.ask("/v2/models/echo/versions/3/infer", TENSORS | {"outputs": [{"name": "output"}]})[1]
    assert (said["model_version"], said["outputs"][0]["name"]) == ("3", "output")
    assert models.ask("/v2/models/echo/versions/v0.1.0")[1]["versions"] == ["3", "v0.1.0"]
    assert models.ask("/v2/models/echo/versions/v0.2.0/infer", TENSORS)[0] == 404


async def test_an_mlflow_model_gets_the_body_of_an_invocation_as_it_came():
    models, body = (
        Models(echo=replace(ECHO, kind="mlflow", mlflow_version="3.1.0")),
        {"inputs": [1], "params": {"k": 1}},
    )
    models.value = invocations.encode_response('{"predictions": [NaN]}')
    status, said = models.ask("/invocations?z=1", body, "Content-Type: application/json\r\n", "mlflow:echo")
    assert (status, repr(said)) == (200, "{'predictions': [nan]}")
    assert models.headers["idunno-note"].startswith("ignored the parameter z")
    assert models.got == [("echo", options.Options(invocation="application/json"), json.dumps(body).encode())]
    assert models.ask("/version", protocol="mlflow:echo") == (200, b"3.1.0")
    models.error = invocations.encode_error(InvalidArgument, 400, "INVALID_PARAMETER_VALUE", "no")
    assert models.ask("/models/echo/invocations", body) == (
        400,
        {"error_code": "INVALID_PARAMETER_VALUE", "message": "no"},
    )
    models.error = InvalidArgument("MLflow responds 503 BUSY: in a model's own words")
    assert models.ask("/models/echo/invocations", body)[0] == 400


async def test_other_models_answer_invocations_too():
    models = Models()
    assert models.ask("/models/echo/invocations", {"inputs": ["hi"]}) == (200, {"predictions": ["ok"]})
    assert models.ask("/models/echo/ping") == (200, b"\n")
    for path, body in (("ping", None), ("invocations", {"inputs": ["hi"]})):
        status, said = models.ask(f"/models/broken/{path}", body)
        assert (status, said["error_code"]) == (503, "TEMPORARILY_UNAVAILABLE")


def test_an_address_for_mlflow_names_its_model():
    assert http_addresses("mlflow:churn@127.0.0.1:5000")[0].protocol == "mlflow:churn"
    with pytest.raises(InvalidArgument, match="write mlflow:MODEL@"):
        http_addresses("mlflow@127.0.0.1:5000")

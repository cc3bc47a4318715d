# The routes as programs, users and web pages ask them, with models that have no process.
from __future__ import annotations

import gzip
import json
from typing import Any

import msgspec
import numpy as np
import pytest

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotReady
from idunno.gateway.inference.core.request import Body, PackedRows, RoundTrip
from idunno.gateway.inference.service import PACKED_BYTES_MAX
from idunno.gateway.protocols.native.openapi import SUMMARIES
from tests.support.fake_gateway import World

PNG = b"\x89PNG\r\n\x1a\n"


@pytest.fixture
def world() -> World:
    return World()


def outputs(*labels: int) -> list[dict[str, Any]]:
    return [{"label": label, "scores": [label + 1, label + 2, label + 3]} for label in labels]


def form(*fields: tuple[str, bytes]) -> tuple[bytes, str]:
    """As curl -F sends it."""
    parts = [
        b'--XyZ\r\nContent-Disposition: form-data; name="f"%b\r\n\r\n%b\r\n'
        % (f'; filename="{name}"\r\nContent-Type: application/octet-stream'.encode() if name else b"", content)
        for name, content in fields
    ]
    return b"".join(parts) + b"--XyZ--\r\n", "multipart/form-data; boundary=XyZ"


@pytest.mark.parametrize(
    ("body", "labels"),
    [
        (b"[1, 2, 3, 4]", [1]),
        (b"[[1, 2, 3, 4], [5, 6, 7, 8]]", [1, 5]),
        (b"1,2,3,4\n5,6,7,8\n", [1, 5]),
        (b'{"instances": [[1, 2, 3, 4]]}', [1]),
        (gzip.compress(b"[1, 2, 3, 4]", mtime=0), [1]),
    ],
)
def test_rows_and_tables_are_served(world: World, body: bytes, labels: list[int]) -> None:
    answer = {"model": "digits", "version": 3, "outputs": outputs(*labels)}
    assert world.ask("POST", "/models/digits", body) == (200, answer)
    whole, kind = form(("rows.bin", body))
    assert world.ask("POST", "/models/digits", whole, content_type=kind) == (200, answer)


def test_a_version_in_the_query_is_refused_with_the_route_that_takes_one(world: World) -> None:
    status, answer = world.ask("POST", "/models/digits?a=b&version=2", b"[1, 2, 3, 4]")
    assert (status, "/v2/models/digits/versions/N/infer" in answer["error"]) == (400, True)
    assert world.ask("POST", "/models/digits?app_version=2", b"[1, 2, 3, 4]")[0] == 200


def test_only_small_plain_rows_are_packed_here(world: World) -> None:
    world.ask("POST", "/models/digits", b"[1, 2, 3, 4]")
    world.ask("POST", "/models/digits", b"[1, 2, 3, null]")
    world.ask("POST", "/models/digits", b"[1, 2, 3, 4]" + b" " * PACKED_BYTES_MAX)
    assert [type(asked.content) for asked in world.predictions.asked] == [PackedRows, Body, Body]


def test_images_go_on_as_they_are(world: World) -> None:
    world = World(holds=True)
    world.send("POST", "/models/digits", PNG, content_type="image/png")
    whole, kind = form(("", b"a field beside it"), ("cat.png", PNG))
    world.send("POST", "/models/digits", whole, content_type=kind)
    first, second = (asked.content for asked in world.predictions.asked)
    assert first == Body(PNG, "image")
    assert second == Body(PNG)


def test_a_form_is_its_value_or_a_row_with_names() -> None:
    world = World(holds=True)
    plain = "application/x-www-form-urlencoded"
    for body in (b"text=gr%C3%BCn+%26+gut", b"age=3&sex=m%C3%A4nnlich", b"aGVsbG8=", b"[1, 2]", b"1,2=3\n"):
        world.send("POST", "/models/words", body, content_type=plain)
    contents = [asked.content for asked in world.predictions.asked]
    assert all(isinstance(content, Body) for content in contents)
    texts = [content.content.decode() for content in contents if isinstance(content, Body)]
    assert json.loads(texts[0]) == "grün & gut"
    assert json.loads(texts[1]) == {"age": "3", "sex": "männlich"}
    assert texts[2:] == ['"aGVsbG8="', "[1, 2]", "1,2=3\n"]


@pytest.mark.parametrize("text", ["Good, at first.\r\nThen dull.", '["a", "b"]', "{sic}"])
def test_a_field_is_one_text_whatever_it_looks_like(world: World, text: str) -> None:
    body, kind = form(("", text.encode()))
    assert world.ask("POST", "/models/words", body, content_type=kind)[1]["outputs"] == [[text.upper()]]


@pytest.mark.parametrize(
    ("body", "kind", "status", "text"),
    [
        (b"", "", 400, "no body"),
        (b" \n", "application/json", 400, "no body"),
        (b"[1, 2, 3]", "", 400, "has shape [3], the model's input is image"),
        (b'{"image": [1, 2]}', "", 400, "has shape [2], the model's input is image"),
        (b"[1, 2,", "", 400, ""),
        (form(("a", b"1"), ("b", b"2"))[0], form()[1], 400, "2 files"),
        (form(("a", b"1"))[0][:-5], form()[1], 400, "cut off"),
        (form(("a", b"1"))[0], "multipart/form-data", 400, "Content-Type"),
        (b"1,2,3,45,6,7,8", "application/x-www-form-urlencoded", 400, "--data-binary"),
        (b"\x89PNG\x1a", "application/x-www-form-urlencoded", 400, "--data-binary"),
        (*form(("", b"my photos/cat.JPG")), 400, "put @"),
        (b'"[[1, 2, 3, 4]]"', "application/json", 400, "encoded twice"),
    ],
)
def test_wrong_bodies_are_refused_with_the_reason(world: World, body: bytes, kind: str, status: int, text: str) -> None:
    found, answer = world.ask("POST", "/models/digits", body, content_type=kind)
    assert (found, answer["code"] in ("invalid-argument", "malformed")) == (status, True)
    assert text in answer["error"]


def test_errors_have_their_status(world: World) -> None:
    assert world.ask("POST", "/models/none", b"[1]")[0] == 404
    world.predictions.error = Exhausted("the queue is full")
    world.client.transport.written.clear()
    world.send("POST", "/models/digits", b"[1, 2, 3, 4]")
    ((status, headers, body),) = world.client.answers()
    assert (status, headers["retry-after"]) == (429, "1")
    assert json.loads(body) == {"error": "the queue is full", "code": "exhausted"}
    world.predictions.error = NotReady("it sleeps")
    assert world.ask("POST", "/v2/models/digits/infer", INFER) == (503, {"error": "it sleeps", "code": "not-ready"})


def test_a_client_that_leaves_takes_its_request_along() -> None:
    world = World(holds=True)
    world.send("POST", "/models/digits", b"[1, 2, 3, 4]")
    world.send("POST", "/models/digits", b"[1, 2, 3, 4]")
    first, second = world.predictions.asked
    assert first.deadline == 130
    world.predictions.go(first)
    world.client.leave()
    assert world.predictions.cancelled == [second]
    world.predictions.go(second)  # it was with the model already
    assert not world.site.memory.used


def test_a_model_says_what_it_takes(world: World) -> None:
    status, listed = world.ask("GET", "/models")
    assert status == 200
    broken = {"model": "broken", "version": 1, "state": "failed", "loading": False, "reason": "it has no .onnx file"}
    assert broken in listed
    status, digits = world.ask("GET", "/models/digits")
    assert (status, digits["inputs"][0]["shape"]) == (200, [None, 1, 2, 2])
    assert world.ask("GET", "/models/none")[0] == 404
    assert world.ask("GET", "/models/old")[1]["state"] == "undeployed"


@pytest.mark.parametrize(
    "host", ["localhost", "LOCALHOST:8000", "127.0.0.1", "[::1]:8000", "10.0.0.7:1", "gpu-box:8000"]
)
def test_addresses_and_own_names_are_hosts(world: World, host: str) -> None:
    assert world.ask("GET", "/healthz", host=host)[0] == 200


@pytest.mark.parametrize(
    "host", ["evil.example", "localhost.evil.example", "127.0.0.1.evil.example:80", "", "a, localhost"]
)
def test_other_hosts_are_refused(world: World, host: str) -> None:
    assert world.ask("GET", "/healthz", host=host)[0] == 403


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"origin": "http://127.0.0.1:8000", "sec_fetch_site": "same-origin"}, 200),
        ({"sec_fetch_site": "none"}, 200),
        ({"origin": "http://evil.example"}, 403),
        ({"origin": "null"}, 403),
        ({"origin": "http://127.0.0.1:3000"}, 403),
        ({"sec_fetch_site": "cross-site"}, 403),
        ({"sec_fetch_site": "same-site"}, 403),
    ],
)
def test_pages_of_others_cannot_have_models_run(world: World, headers: dict[str, str], status: int) -> None:
    assert world.ask("POST", "/models/digits", b"[1, 2, 3, 4]", **headers)[0] == status
    assert len(world.predictions.asked) == (status == 200)


def test_a_server_that_ends_is_not_ready(world: World) -> None:
    assert world.ask("GET", "/readyz") == (200, {"status": "ok", "node": "n1"})
    for path in ("/readyz", "/v2/health/ready"):
        other = World()
        other.site.is_unready = True
        assert other.ask("GET", path)[0] == 503


def test_routes_say_which_methods_they_have(world: World) -> None:
    world.send("DELETE", "/models/digits")
    ((status, headers, _),) = world.client.answers()
    assert (status, headers["allow"]) == (405, "GET, POST")
    assert world.ask("GET", "/none%20such?a=b")[0] == 404


def test_every_route_is_described(world: World) -> None:
    status, document = world.ask("GET", "/openapi.json")
    found = {
        f"{method.upper()} {path.replace('/versions/{version}', '')}": operation
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
        if operation["tags"] != ["Your models"]
    }
    assert (status, found.keys()) == (200, SUMMARIES.keys())
    assert len({operation["operationId"] for operation in found.values()}) == len(found)


# -- Open Inference Protocol -----------------------------------------------------------------------

INFER = json.dumps(
    {"id": "7", "inputs": [{"name": "image", "shape": [1, 1, 2, 2], "datatype": "FP32", "data": [1, 2, 3, 4]}]}
).encode()


def tensor(name: str, datatype: str, shape: list[int], data: object) -> bytes:
    return json.dumps({"inputs": [{"name": name, "datatype": datatype, "shape": shape, "data": data}]}).encode()


def test_health_has_a_body_for_clients_that_read_one(world: World) -> None:
    assert world.ask("GET", "/v2/health/live") == (200, {"live": True})
    assert world.ask("GET", "/v2/health/ready") == (200, {"ready": True, "live": True})
    assert world.ask("GET", "/v2/")[1]["name"] == "idunno"


def test_a_models_metadata_is_its_signature(world: World) -> None:
    assert world.ask("GET", "/v2/models/steps/versions/3") == (
        200,
        {
            "name": "steps",
            "versions": ["3"],
            "platform": "onnx_onnxv1",
            "inputs": [{"name": "x", "datatype": "FP32", "shape": [3, -1, 2]}],
            "outputs": [{"name": "y", "datatype": "FP32", "shape": [3, -1, 2]}],
        },
    )
    status, answer = world.ask("GET", "/v2/models/old")  # no process of it is here
    assert (status, "idunno models" in answer["error"]) == (503, True)
    for path, status in (("digits", 200), ("old", 503), ("none", 404), ("digits/versions/4", 404)):
        assert world.ask("GET", f"/v2/models/{path}/ready")[0] == status


def test_tensors_are_served_in_the_clients_form(world: World) -> None:
    status, answer = world.ask("POST", "/v2/models/digits/versions/3/infer", INFER)
    assert status == 200
    assert answer == {
        "model_name": "digits",
        "model_version": "3",
        "id": "7",
        "outputs": [
            {"name": "label", "datatype": "INT64", "shape": [1], "data": [1]},
            {"name": "scores", "datatype": "FP32", "shape": [1, 3], "data": [2.0, 3.0, 4.0]},
        ],
    }
    nested = json.loads(INFER)
    nested["inputs"][0]["data"] = [[[[1, 2], [3, 4]]]]
    nested["outputs"] = [{"name": "label"}]
    assert (
        world.ask("POST", "/v2/models/digits/infer", json.dumps(nested).encode())[1]["outputs"] == answer["outputs"][:1]
    )


def test_rows_may_lie_on_another_axis(world: World) -> None:
    data = [float(n) for n in range(12)]
    _, answer = world.ask("POST", "/v2/models/steps/infer", tensor("x", "FP32", [3, 2, 2], data))
    assert answer["outputs"][0] == {"name": "y", "datatype": "FP32", "shape": [3, 2, 2], "data": [2 * n for n in data]}


def test_a_model_that_answers_one_query_has_no_axis_for_queries(world: World) -> None:
    _, said = world.ask("GET", "/v2/models/sum")
    assert (said["inputs"][0]["shape"], said["outputs"][0]["shape"]) == ([3], [])
    _, answer = world.ask("POST", "/v2/models/sum/infer", tensor("x", "FP32", [3], [1, 2, 3]))
    assert answer["outputs"][0] == {"name": "y", "datatype": "FP32", "shape": [], "data": [6.0]}


def test_gaps_and_infinities_are_taken_as_python_writes_them(world: World) -> None:
    data = b'{"id": "a NaN", "inputs": [{"name": "x", "datatype": "FP32", "shape": [3, 1, 2], "data": %b}]}'
    for values in (b"[1, NaN, null, Infinity, -Infinity, 2]", b"[[[1, NaN]], [[null, Infinity]], [[-Infinity, 2]]]"):
        status, answer = world.ask("POST", "/v2/models/steps/infer", data % values)
        assert (status, answer["id"]) == (200, "a NaN")
        (content,) = (one.content for one in world.predictions.asked[-1:])
        assert isinstance(content, PackedRows)
        packed = np.frombuffer(content.inputs[0], "float32")
        np.testing.assert_array_equal(packed, [1, np.nan, np.nan, np.inf, -np.inf, 2])


def test_texts_and_rows_of_any_length_are_taken(world: World) -> None:
    texts = ["grün", "", 'a "b"\n']
    _, answer = world.ask("POST", "/v2/models/words/infer", tensor("text", "BYTES", [3, 1], texts))
    assert answer["outputs"][0]["data"] == ["GRÜN", "", 'A "B"\n']
    request = {
        "inputs": [
            {"name": "mask", "datatype": "INT64", "shape": [2, 3], "data": [1, 1, 0, 1, 1, 1]},
            {"name": "ids", "datatype": "INT64", "shape": [2, 3], "data": [[1, 2, 3], [4, 5, 6]]},
        ]
    }
    _, answer = world.ask("POST", "/v2/models/tokens/infer", json.dumps(request).encode())
    assert answer["outputs"][0]["data"] == [3, 15]


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"", "inference request"),
        (b"{}", "inputs"),
        (b'{"inputs": []}', "the model takes image"),
        (tensor("picture", "FP32", [1, 1, 2, 2], [1, 2, 3, 4]), "the model takes image"),
        (tensor("image", "FP32", [1, 2, 2], [1, 2, 3, 4]), "shape [-1, 1, 2, 2]"),
        (tensor("image", "FP64", [1, 1, 2, 2], [1, 2, 3, 4]), "image is FP32"),
        (tensor("image", "FLOAT", [1, 1, 2, 2], [1, 2, 3, 4]), "datatype"),
        (tensor("image", "FP32", [1, 1, 2, 2], [1, 2, 3]), "has 4 values, data has 3"),
        (tensor("image", "FP32", [1, 1, 2, 2], [1, 2, 3, "4"]), "is not FP32"),
        (tensor("image", "FP32", [1, 1, 2, 2], [1, 2, 3, 1e39]), "FP32 cannot hold"),
        (tensor("image", "FP32", [0, 1, 2, 2], []), "no rows"),
        (tensor("image", "FP32", [-1, 1, 2, -2], [1, 2]), "negative"),
        (INFER.replace(b'"data": [1, 2, 3, 4]', b'"x": 1'), "neither data nor"),
        (INFER.replace(b"}]}", b'}], "outputs": [{"name": "best"}]}'), "no output 'best'"),
        (INFER.replace(b"}]}", b'}], "outputs": [%b]}' % b",".join([b'{"name": "label"}'] * 1001)), "1001 outputs"),
    ],
)
def test_wrong_tensors_are_refused_with_the_reason(world: World, body: bytes, text: str) -> None:
    status, answer = world.ask("POST", "/v2/models/digits/infer", body)
    assert (status, answer["code"] in ("invalid-argument", "malformed")) == (400, True)
    assert text in answer["error"]
    assert not world.predictions.asked


def test_rows_without_values_are_refused(world: World) -> None:
    inputs = [{"name": name, "datatype": "INT64", "shape": [1, 0], "data": []} for name in ("ids", "mask")]
    status, answer = world.ask("POST", "/v2/models/tokens/infer", json.dumps({"inputs": inputs}).encode())
    assert (status, answer["error"]) == (400, "ids: shape [1, 0] has an axis of length 0, which is not supported")


def test_who_asks_for_classes_does_not_get_numbers(world: World) -> None:
    body = INFER.replace(b"}]}", b'}], "outputs": [{"name": "scores", "parameters": {"classification": 2}}]}')
    status, answer = world.ask("POST", "/v2/models/digits/infer", body)
    assert (status, "class_count" in answer["error"]) == (400, True)


@pytest.mark.parametrize("said", ["x", "-1", "99999", "1" * 30])
def test_the_size_of_the_json_must_be_right(world: World, said: str) -> None:
    assert world.ask("POST", "/v2/models/digits/infer", INFER, inference_header_content_length=said)[0] in (400, 413)


def test_too_many_rows_are_work_for_a_job(world: World) -> None:
    status, answer = world.ask(
        "POST", "/v2/models/digits/infer", tensor("image", "FP32", [5000, 1, 2, 2], [0] * 20_000)
    )
    assert status == 413
    assert "idunno infer" in answer["error"]


def test_the_repository_lists_models(world: World) -> None:
    _, listed = world.ask("POST", "/v2/repository/index")
    assert {one["name"]: one["state"] for one in listed} == {
        **dict.fromkeys(("broken", "old"), "UNAVAILABLE"),
        **dict.fromkeys(("digits", "steps", "sum", "tokens", "words"), "READY"),
    }
    assert len(world.ask("POST", "/v2/repository/index", b'{"ready": true}')[1]) == 5
    assert world.ask("POST", "/v2/repository/index", b"[")[0] == 400
    assert len(world.ask("POST", "/v2/repository/index", b'{"ready": 1, "more": [{}]}')[1]) == len(listed)


def test_a_node_that_does_not_know_all_models_yet_calls_none_unknown(world: World) -> None:
    world.predictions.is_caught_up = False
    assert world.ask("POST", "/models/none", b"[1]")[0] == 503
    assert world.ask("GET", "/readyz")[0] == world.ask("GET", "/v2/health/ready")[0] == 503


def test_statistics_count_what_was_answered() -> None:
    world = World(holds=True)
    for _ in range(2):
        world.send("POST", "/v2/models/digits/infer", INFER)
    world.now += 0.25
    first, second = world.predictions.asked
    first.trip = RoundTrip(sent=world.now - 0.125, compute_s=0.0625)
    world.predictions.go(first)
    second.failed(InvalidArgument("no"))
    _, found = world.ask("GET", "/v2/models/digits/stats")
    (digits,) = found["model_stats"]
    assert digits["inference_count"] == 1
    assert digits["inference_stats"] == {
        "success": {"count": 1, "ns": 250_000_000},
        "fail": {"count": 1, "ns": 250_000_000},
        "queue": {"count": 1, "ns": 125_000_000},
        "compute_infer": {"count": 1, "ns": 62_500_000},
        **{name: {"count": 1, "ns": 0} for name in ("compute_input", "compute_output")},
        **{name: {"count": 0, "ns": 0} for name in ("cache_hit", "cache_miss")},
    }


def test_an_unloaded_model_answers_from_no_cache() -> None:
    world = World()
    assert world.ask("POST", "/models/digits", b"[1, 2, 3, 4]", cache_control="max-age=60")[0] == 200
    world.predictions.routes["digits"] = msgspec.structs.replace(world.predictions.routes["digits"], is_unloaded=True)
    world.predictions.error = NotReady("somebody has unloaded it")
    assert world.ask("POST", "/models/digits", b"[1, 2, 3, 4]", cache_control="max-age=60")[0] == 503


@pytest.mark.parametrize(("path", "body"), [("/models/digits", b"[1, 2, 3, 4]"), ("/v2/models/digits/infer", INFER)])
def test_rows_that_were_packed_for_the_version_before_are_repack_once(path: str, body: bytes) -> None:
    world = World(holds=True)
    routes = world.predictions.routes
    for failures, status in ((1, 200), (2, 409)):
        world.client.transport.written.clear()
        world.send("POST", path, body)
        old = routes["digits"]
        routes["digits"] = msgspec.structs.replace(old, version=old.version + 1, digest=f"{old.digest}+")
        for _ in range(failures):
            world.predictions.asked[-1].failed(Conflict("the model was just replaced"))
        if status == 200:
            assert getattr(world.predictions.asked[-1].content, "digest", "") != old.digest
            world.predictions.go(world.predictions.asked[-1])
        assert [answer[0] for answer in world.client.answers()] == [status]


# -- the fine print of HTTP ------------------------------------------------------------------------


def test_a_target_may_be_a_whole_url_whose_host_counts(world: World) -> None:
    for _ in range(2):  # the second time, its head is cached
        assert world.ask("POST", "http://gpu-box:8000/models/words", b"a", host="other")[1]["outputs"] == [["A"]]
    assert world.ask("GET", "HTTP://localhost?a=b")[1]["name"] == "idunno"
    assert world.ask("GET", "http://other.example/models")[0] == 403


def test_a_quoted_boundary_may_have_spaces(world: World) -> None:
    body = form(("", b"a"))[0].replace(b"XyZ", b"X, y Z")
    _, answer = world.ask("POST", "/models/words", body, content_type='multipart/form-data; boundary="X, y Z"; a="b"')
    assert answer["outputs"] == [["A"]]


@pytest.mark.parametrize(
    ("text", "codec", "charset"),
    [
        ("école", "latin-1", "ISO-8859-1"),
        ("école", "utf-8", "ISO-8859-1"),
        ("école", "utf-16", "UTF-16"),
        ("привет", "cp1251", '"windows-1251"'),
        ("日本", "shift_jis", "Shift_JIS"),
    ],
)
def test_a_text_is_read_in_its_charset(world: World, text: str, codec: str, charset: str) -> None:
    for kind, body in (("text/plain", text), ("text/csv", f"text\n{text}\n"), ("application/json", f'["{text}"]')):
        _, answer = world.ask("POST", "/models/words", body.encode(codec), content_type=f"{kind}; charset={charset}")
        assert answer["outputs"] == [[text.upper()]]


@pytest.mark.parametrize("charset", ["windows-9999", "punycode", "shift_jis"])
def test_a_text_in_a_wrong_charset_is_refused(world: World, charset: str) -> None:
    assert world.ask("POST", "/models/words", b"caf\xe9", content_type=f"text/plain; charset={charset}")[0] == 400


@pytest.mark.parametrize(("has_network", "status"), [(False, 429), (True, 200)])
def test_slow_readers_of_one_model_cost_only_that_model_its_large_responses(has_network, status, monkeypatch):
    monkeypatch.setattr("idunno.gateway.protocols.common.predictions.SMALL_BYTES", 1)
    world = World()
    routes, memory, row = world.predictions.routes, world.site.memory, b"[[1, 2, 3, 4]]"
    routes["digits"] = msgspec.structs.replace(routes["digits"], has_network=has_network)
    share = memory.share("digits")
    share.responses.add(memory.bytes_max * 3 // 4)
    assert world.ask("POST", "/models/digits", row)[0] == status
    share.responses.add(memory.bytes_max // 2)
    asked = len(world.predictions.asked)
    assert (world.ask("POST", "/models/digits", row)[0], len(world.predictions.asked)) == (429, asked)
    assert world.ask("POST", "/models/words", b'["a"]')[0] == 200

# The clients of Triton and KServe against the gateway, as their users call them.
#
# `scripts/test --clients` makes their environment and runs this. IDUNNO_HTTP=127.0.0.1:8000 asks a
# cluster on which examples/digits is deployed as `digits`, instead of models without a process.
from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

triton = pytest.importorskip("tritonclient.http")
kserve = pytest.importorskip("kserve")
from tritonclient.http import aio  # noqa: E402
from tritonclient.utils import InferenceServerException  # noqa: E402

ROOT = Path(__file__).parents[2]
REAL = os.environ.get("IDUNNO_HTTP", "")
no_digits = pytest.mark.skipif(bool(REAL), reason="the cluster has only digits")
BINARY = pytest.mark.parametrize("binary", [True, False])


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    if REAL:
        yield REAL
        return
    command = [os.environ.get("IDUNNO_PYTHON", ROOT / ".venv/bin/python"), "-m", "tests.support.fake_models", "0"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        yield f"127.0.0.1:{int(server.stdout.readline())}"
        server.terminate()


@pytest.fixture
def client(address: str) -> Iterator[object]:
    with triton.InferenceServerClient(address) as client:
        yield client


def rows(client: object, count: int = 2) -> tuple[str, np.ndarray]:
    """The name of the input of digits, and values for it."""
    (port,) = client.get_model_metadata("digits")["inputs"]  # type: ignore[attr-defined]
    shape = [count if n == -1 else n for n in port["shape"]]
    return port["name"], np.arange(np.prod(shape)).reshape(shape).astype("float32") % 16


def asked(name: str, values: np.ndarray, datatype: str, *, binary: bool) -> object:
    tensor = triton.InferInput(name, list(values.shape), datatype)
    tensor.set_data_from_numpy(values, binary_data=binary)
    return tensor


def test_triton_asks_for_health_models_and_statistics(client: triton.InferenceServerClient) -> None:
    assert client.is_server_live()
    assert client.is_server_ready()
    assert client.is_model_ready("digits")
    assert not client.is_model_ready("none such % / here")
    assert "binary_tensor_data" in client.get_server_metadata()["extensions"]
    assert "digits" in [model["name"] for model in client.get_model_repository_index() if model["state"] == "READY"]
    assert client.get_inference_statistics("digits")["model_stats"][0]["name"] == "digits"


def test_triton_unloads_and_loads(client: triton.InferenceServerClient) -> None:
    client.unload_model("digits")
    assert not client.is_model_ready("digits")
    assert "digits" in [model["name"] for model in client.get_model_repository_index()]
    client.load_model("digits")
    assert client.is_model_ready("digits")
    with pytest.raises(InferenceServerException, match="no model"):
        client.load_model("none")


@pytest.mark.skipif(not REAL, reason="files are deployed by a node: set IDUNNO_HTTP")
def test_triton_sends_a_model(client: triton.InferenceServerClient) -> None:
    model = (ROOT / "examples" / "digits" / "digits.onnx").read_bytes()
    client.load_model("sent", config='{"backend": "onnxruntime"}', files={"file:1/model.onnx": model})
    assert client.get_model_metadata("sent")["inputs"] == client.get_model_metadata("digits")["inputs"]


@BINARY
@pytest.mark.parametrize("packing", [None, "gzip", "deflate"])
def test_triton_gets_equal_answers_in_every_form(
    client: triton.InferenceServerClient, binary: bool, packing: str | None
) -> None:
    name, values = rows(client, 300)
    plain = client.infer("digits", [asked(name, values, "FP32", binary=False)])
    outputs = [one["name"] for one in plain.get_response()["outputs"]]
    found = client.infer(
        "digits",
        [asked(name, values, "FP32", binary=binary)],
        request_id="seven",
        outputs=[triton.InferRequestedOutput(output, binary_data=binary) for output in outputs],
        request_compression_algorithm=packing,
        response_compression_algorithm=packing,
    )
    assert found.get_response()["id"] == "seven"
    for output in outputs:
        assert len(found.as_numpy(output)) == 300
        np.testing.assert_array_equal(found.as_numpy(output), plain.as_numpy(output))


def test_triton_asks_without_blocking(address: str, client: triton.InferenceServerClient) -> None:
    name, values = rows(client)

    async def ask() -> list[np.ndarray]:
        async with aio.InferenceServerClient(address) as other:
            found = await asyncio.gather(
                *(other.infer("digits", [asked(name, values, "FP32", binary=at % 2 == 0)]) for at in range(20))
            )
            return [one.as_numpy(one.get_response()["outputs"][0]["name"]) for one in found]

    first, *others = asyncio.run(ask())
    for other in others:
        np.testing.assert_array_equal(first, other)


def test_the_example_of_the_page_runs(address: str) -> None:
    if not REAL:
        pytest.skip("it is about the real digits: set IDUNNO_HTTP")
    page = (ROOT / "docs/integrations/other-servers.md").read_text()
    example = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0]
    command = [sys.executable, "-c", example.replace("localhost:8000", address)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert re.fullmatch(r"\[(\d) \1\]\n", done.stdout), done.stderr


@no_digits
@BINARY
def test_triton_sends_texts(client: triton.InferenceServerClient, binary: bool) -> None:
    texts = np.array([["grün"], [""], ["two\nlines"]], object)
    found = client.infer(
        "words",
        [asked("text", texts, "BYTES", binary=binary)],
        outputs=[triton.InferRequestedOutput("upper", binary_data=binary)],
    )
    upper = [text.decode() if isinstance(text, bytes) else text for text in found.as_numpy("upper").reshape(-1)]
    assert upper == ["GRÜN", "", "TWO\nLINES"]


@no_digits
@BINARY
def test_triton_sends_tokens_of_any_length(client: triton.InferenceServerClient, binary: bool) -> None:
    tokens = np.array([[1, 2, 3], [4, 5, 6]], "int64")
    inputs = [asked(name, tokens, "INT64", binary=binary) for name in ("mask", "ids")]
    assert client.infer("tokens", inputs).as_numpy("sum").tolist() == [14, 77]


def test_triton_hears_what_is_wrong(client: triton.InferenceServerClient) -> None:
    name, values = rows(client)
    for model, input_, datatype, text in (
        ("none", name, "FP32", "no model"),
        ("digits", "picture", "FP32", "the model takes"),
        ("digits", name, "FP64", "is FP32"),
    ):
        tensor = asked(input_, values.astype("float64" if datatype == "FP64" else "float32"), datatype, binary=True)
        with pytest.raises(InferenceServerException, match=text):
            client.infer(model, [tensor])


@BINARY
def test_kserve_gets_the_same(address: str, client: triton.InferenceServerClient, binary: bool) -> None:
    from kserve import InferenceRESTClient, InferInput, InferRequest, RESTConfig

    name, values = rows(client)
    expected = client.infer("digits", [asked(name, values, "FP32", binary=True)])

    async def ask() -> None:
        rest = InferenceRESTClient(RESTConfig(protocol="v2"))
        url = f"http://{address}"
        assert await rest.is_server_live(url)
        assert await rest.is_server_ready(url)
        assert await rest.is_model_ready(url, "digits")
        tensor = InferInput(name, list(values.shape), "FP32")
        tensor.set_data_from_numpy(values, binary_data=binary)
        found = await rest.infer(url, InferRequest(model_name="digits", infer_inputs=[tensor]), model_name="digits")
        for output in found.outputs:
            np.testing.assert_array_equal(output.as_numpy(), expected.as_numpy(output.name))
        wrong = InferRequest(model_name="digits", infer_inputs=[InferInput("x", [1], "FP32", [1.0])])
        with pytest.raises(Exception, match="the model takes"):
            await rest.infer(url, wrong, model_name="digits")
        await rest.close()

    asyncio.run(ask())

"""Base images with a neural library and its weights. They are built once, in the tests' cache."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

from tests.containers.engine import Engine, _cached, python_image, web_image_with
from tests.containers.engines.images import llama_server_image, write_gguf

SMALL, LARGE = "sentence-transformers/all-MiniLM-L6-v2", "google-bert/bert-base-uncased"
LARGE_CHAT = "HuggingFaceTB/SmolLM2-360M-Instruct"
PYTHON = "3.11"
"""That of the recorded runs, for which TORCH has a wheel."""
TORCH = "torch==2.13.0+cpu"
"""It is not on PyPI: set PIP_EXTRA_INDEX_URL=https://download.pytorch.org/whl/cpu."""

_DOWNLOAD = """RUN HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_XET=1 REQUESTS_CA_BUNDLE=$SSL_CERT_FILE python -c "\\
import fastapi, uvicorn; from transformers import AutoModel, AutoTokenizer; \\
AutoTokenizer.from_pretrained('{model}').save_pretrained('{folder}'); \\
AutoModel.from_pretrained('{model}').save_pretrained('{folder}')" && rm -r /root/.cache
"""
_CONVERT = """
import ctranslate2, torch, transformers

for folder in ("/weights", "/large"):
    out = ctranslate2.converters.TransformersConverter(folder).convert("/out" + folder)
    model = transformers.AutoModel.from_pretrained(folder, attn_implementation="eager").eval()
    ids = torch.ones(1, 8, dtype=torch.int64)
    torch.onnx.export(model, ids, out + "/model.onnx", input_names=["ids"], dynamic_axes={"ids": [1]}, dynamo=False)
"""


def torch_image() -> str:
    """FastAPI, PyTorch and transformers, with the small model in /weights."""
    tag = "localhost/torch:small"
    install = "RUN pip install --no-cache-dir --no-compile /wheels/*.whl 'transformers<5'"
    dockerfile = f"FROM {_server_image()}\n{install}\n" + _DOWNLOAD.format(model=SMALL, folder="/weights")

    def build(cache: Engine) -> None:
        with tempfile.TemporaryDirectory() as folder:
            download = ["pip", "download", "--quiet", "--no-deps", "--python-version", PYTHON, "--dest", folder, TORCH]
            subprocess.run([sys.executable, "-m", *download], check=True)
            Path(folder, "Dockerfile").write_text(dockerfile)
            cache.podman("build", "--pull-never", "--volume", f"{folder}:/wheels:ro", "--tag", tag, folder)

    return _cached(tag, build)


def large_torch_image() -> str:
    """The same, with the large model in /large."""
    tag = "localhost/torch:large"
    dockerfile = f"FROM {torch_image()}\n" + _DOWNLOAD.format(model=LARGE, folder="/large")
    return _cached(tag, lambda cache: cache.build(tag, dockerfile))


def converted_image() -> str:
    """FastAPI, onnxruntime and CTranslate2, with both models in the formats of both."""
    tag = "localhost/converted:latest"
    dockerfile = f"""FROM {large_torch_image()}
COPY convert.py /
RUN pip install --no-cache-dir --no-compile ctranslate2 onnx && python /convert.py
FROM {_server_image()}
RUN pip install --no-cache-dir ctranslate2 onnxruntime
ENV ORT_DISABLE_TELEMETRY=1
COPY --from=0 /out /
"""
    return _cached(tag, lambda cache: cache.build(tag, dockerfile, {"convert.py": _CONVERT}))


def llama_image() -> str:
    """llama-server, with a small model in /smollm.gguf and a larger one in /large.gguf."""
    tag = "localhost/llama:both"

    def build(cache: Engine) -> None:
        cache.podman("load", "--input", llama_server_image(cache))
        with tempfile.TemporaryDirectory() as folder:
            write_gguf(Path(folder, "large.gguf"), LARGE_CHAT)
            Path(folder, "Dockerfile").write_text("FROM localhost/llama-server\nCOPY large.gguf /\n")
            cache.podman("build", "--pull-never", "--tag", tag, folder)
        cache.podman("untag", "localhost/llama-server")  # tests load their own

    python_image()  # its build would wait for the cache's lock
    return _cached(tag, build)


def _server_image() -> str:
    return web_image_with("uvloop httptools", PYTHON)

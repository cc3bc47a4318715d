"""Small servers around neural libraries, each with the library's default threads."""

from __future__ import annotations

import json
from typing import NamedTuple

from bench.support import neural_images

LIBRARIES = ("torch", "onnxruntime", "ctranslate2", "llama.cpp")
SIZES = ("small", "large")
TOKENS = {"small": 32, "large": 96}
_EMBEDDERS = {
    "torch": """
import torch, transformers
network = transformers.AutoModel.from_pretrained(FOLDER).eval()

@torch.inference_mode()
def hidden_states(ids):
    return network(torch.tensor([ids]))[0].numpy()
""",
    "onnxruntime": """
import onnxruntime
session = onnxruntime.InferenceSession(FOLDER + "/model.onnx")

def hidden_states(ids):
    return session.run(None, {"ids": numpy.array([ids])})[0]
""",
    "ctranslate2": """
import ctranslate2
encoder = ctranslate2.Encoder(FOLDER)

def hidden_states(ids):
    return numpy.array(encoder.forward_batch([ids]).last_hidden_state)
""",
}
_SERVER = """
import fastapi, numpy
FOLDER = {folder!r}
{embedder}
app = fastapi.FastAPI()

@app.post("/embed")
async def embed(row: dict[str, list[int]]):
    return hidden_states(row["tokens"])[0].mean(0).tolist()
"""


class App(NamedTuple):
    """A project, and the request that it is asked."""

    files: dict[str, str]
    route: str
    body: bytes
    threads_variable: str


def source(library: str, folder: str) -> str:
    """The main.py of an embedding server, whose model is in `folder`."""
    return _SERVER.format(folder=folder, embedder=_EMBEDDERS[library])


def app_of(library: str, size: str) -> App:
    is_small = size == "small"
    if library == "llama.cpp":
        return _llama_server("/smollm.gguf" if is_small else "/large.gguf")
    base = neural_images.large_torch_image() if library == "torch" else neural_images.converted_image()
    files = {
        "Dockerfile": f"FROM {base}\nCOPY main.py .\nCMD exec uvicorn main:app --port $PORT --no-access-log\n",
        "main.py": source(library, "/weights" if is_small else "/large"),
    }
    body = json.dumps({"tokens": list(range(2000, 2000 + TOKENS[size]))}).encode()
    return App(files, "/embed", body, "ORT_INTRA_OP_NUM_THREADS" if library == "onnxruntime" else "OMP_NUM_THREADS")


def _llama_server(model: str) -> App:
    command = f"/opt/engine/bin/llama-server --model {model} --offline --ctx-size 1024 --log-disable --port $PORT"
    files = {"Dockerfile": f"FROM {neural_images.llama_image()}\nENTRYPOINT exec {command}\n"}
    # A cached prompt may come from a batch, whose rounding differs.
    body = json.dumps({"prompt": "The ferry", "n_predict": 4, "temperature": 0, "cache_prompt": False}).encode()
    return App(files, "/completion", body, "LLAMA_ARG_THREADS")

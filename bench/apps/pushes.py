"""The bytes and the time of a deploy after one changed line, from an empty CI runner.

    python -m bench apps pushes [--changes 9] [--port PORT]

The project has no Dockerfile. It serves MiniLM with PyTorch and FastAPI, and has the weights among
its files. After a first deploy, which builds, each deploy is from a fresh checkout on a machine
without an engine. Its time is that of the whole command, which also waits for the former version's
shutdown. The peer is the start of the same image under `podman run`, until its first response.

The cluster has one node. It needs what `scripts/test --containers` needs, about 6 GB of disk, and
PyTorch's CPU build: set PIP_EXTRA_INDEX_URL=https://download.pytorch.org/whl/cpu.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from bench.apps.images import TAG, change, deploy, new_engine, report, start_s
from bench.support.neural_images import SMALL, TORCH
from tests.cluster.harness import Cluster, until
from tests.containers.engine import python_image, write_files

APP = """import fastapi, transformers
parts = [kind.from_pretrained("weights") for kind in (transformers.AutoTokenizer, transformers.AutoModel)]
app = fastapi.FastAPI()
"""
COMMAND = "uvicorn main:app --port $PORT"
WEIGHTS = ["config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json"]


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *arguments):
        pass


@contextmanager
def torch_wheel(folder):
    """Yields the URL of a folder with it, since a build reads no folder of this machine."""
    download = ["pip", "download", "--quiet", "--no-deps", "--python-version", "3.11", "--dest", folder, TORCH]
    subprocess.run([sys.executable, "-m", *download], check=True)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def write_project(folder):
    from huggingface_hub import hf_hub_download

    weights = {f"weights/{name}": Path(hf_hub_download(SMALL, name)).read_bytes() for name in WEIGHTS}
    packages = f"fastapi\nuvicorn\ntransformers<5\n{TORCH}\n"
    return write_files(folder, {"main.py": APP, "requirements.txt": packages, **weights})


def measure(cluster, engine, folder, changes):
    project = write_project(folder / "app")
    with torch_wheel(folder / "wheel") as url:
        variables = {**engine.variables, "PIP_FIND_LINKS": url, "IDUNNO_TORCH_INDEX": "off"}
        first = deploy(cluster, variables, project, "--container", "--python", "3.11", "--command", COMMAND)
    print(f"first deploy, with a build: {first.seconds:.1f} s; {first.sent_bytes / 1e6:,.0f} MB sent", flush=True)
    engine.podman("tag", "localhost/idunno-cache:app.app", TAG)
    ratios = []
    for _ in range(changes):
        until(lambda: len(list(cluster.directory.glob("*/image-records/*"))) == 1, "the removal of the former image")
        by_hand = {"start": start_s(engine, cluster.port + cluster.nodes)}
        change(project)
        checkout = shutil.copytree(project, folder / "checkout", copy_function=shutil.copy)
        ratios.append(report("changed line", deploy(cluster, {"PATH": os.devnull}, checkout), by_hand))
        shutil.rmtree(checkout)
    print(f"median: {statistics.median(ratios):.2f}")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--changes", type=int, default=9)
    parser.add_argument("--port", type=int)
    options = parser.parse_args()
    python_image("3.11")
    cluster = Cluster(1)
    cluster.port = options.port or cluster.port
    with cluster, new_engine() as engine, tempfile.TemporaryDirectory() as folder:
        measure(cluster, engine, Path(folder), options.changes)


if __name__ == "__main__":
    main()

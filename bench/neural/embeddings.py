"""all-MiniLM-L6-v2 on paragraphs of mixed length, beside other servers and libraries.

    python -m bench neural embeddings http|job|engine [--infinity PROGRAM] [--llama-server PROGRAM]
        [--rounds 3] [--port N]

http    /v1/embeddings with batches, and with single texts on several connections
job     a job beside sentence-transformers in a script, and with int8 beside the bare engine
engine  the bare engine by its budget of tokens, with threads and with processes

It needs sentence-transformers and gguf in this environment. Infinity needs one of its own:
`pip install 'infinity-emb[server,torch]'`. Each contender may use all cores. They alternate, and
their vectors are compared first.

A job's time includes its upload and planning. It also has more padding than the script:
sentence-transformers sorts all texts by length, and a job only the dozen in a chunk.
"""

from __future__ import annotations

import argparse
import base64
import contextlib
import json
import multiprocessing
import os
import random
import re
import shutil
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import cache, partial
from pathlib import Path
from pydoc_data.topics import topics

import msgspec
import numpy as np
from huggingface_hub import snapshot_download

from bench.support.job_clusters import cluster_of
from idunno.models.kinds import ENTRY, find_model
from idunno.models.kinds.interface import Setup
from idunno.models.kinds.repositories import Choices
from idunno.models.openai import finish
from idunno.plugins.runtimes.encoder import engine
from idunno.plugins.runtimes.encoder.functions import normalize
from idunno.plugins.runtimes.encoder.settings import Settings

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
CORES = len(os.sched_getaffinity(0))
Embed = Callable[[list[str]], np.ndarray]


def paragraphs(count: int) -> list[str]:
    """From the documentation that Python brings: 8 to 250 tokens, and 52 on average."""
    found = sorted({" ".join(one.split()) for text in topics.values() for one in re.split(r"\n\s*\n", text)})
    prose = [one for one in found if len(one.split()) >= 4 and len(re.findall("[a-zA-Z ]", one)) > 0.85 * len(one)]
    return random.Random(0).sample(prose, count)


def race(title: str, contenders: dict[str, Embed], texts: list[str], rounds: int) -> None:
    """Each median, and how many times as fast the first contender is."""
    first = [embed(texts[:128]) for embed in contenders.values()]
    rates: dict[str, list[float]] = {name: [] for name in contenders}
    for at in range(rounds):
        for name in list(contenders)[:: -1 if at % 2 else 1]:
            began_s = time.perf_counter()
            contenders[name](texts)
            rates[name].append(len(texts) / (time.perf_counter() - began_s))
    print(title)
    ours = statistics.median(next(iter(rates.values())))
    for (name, found), vectors in zip(rates.items(), first, strict=True):
        rate, apart = statistics.median(found), np.abs(vectors - first[0]).max()
        spread = f"({min(found):.0f} to {max(found):.0f})"
        print(f"  {name:36} {rate:4.0f} texts/s {spread:12} {ours / rate:.2f}x, differs by {apart:.0e}", flush=True)


def in_parts(embed: Embed, size: int, pool: ThreadPoolExecutor | ProcessPoolExecutor) -> Embed:
    return lambda texts: np.concatenate(
        list(pool.map(embed, [texts[at : at + size] for at in range(0, len(texts), size)]))
    )


# -- over HTTP -------------------------------------------------------------------------------------


def post(url: str, texts: list[str]) -> np.ndarray:
    body = json.dumps({"model": "minilm", "input": texts, "encoding_format": "base64"}).encode()
    with urllib.request.urlopen(
        urllib.request.Request(url, body, {"Content-Type": "application/json"}), timeout=60
    ) as got:
        return np.array([np.frombuffer(base64.b64decode(one["embedding"]), "<f4") for one in json.load(got)["data"]])


@contextlib.contextmanager
def server(command: str, url: str) -> Iterator[Embed]:
    quiet = {"DO_NOT_TRACK": "1", "INFINITY_ANONYMOUS_USAGE_STATS": "0", "HF_HUB_OFFLINE": "1"}
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(command.split(), env=os.environ | quiet, stdout=log, stderr=log)
        try:
            for _ in range(300):
                with contextlib.suppress(OSError):
                    post(url, ["a"])
                    break
                if process.poll() is not None:
                    log.seek(0)
                    raise SystemExit(f"{command} has ended: {log.read().decode()[-2000:]}")
                time.sleep(0.3)
            yield partial(post, url)
        finally:
            process.kill()
            process.wait()


def write_gguf(folder: Path, path: Path) -> None:
    """In float32, as the others have it."""
    import gguf
    from safetensors.numpy import load_file

    config, writer = json.loads((folder / "config.json").read_bytes()), gguf.GGUFWriter(path, "bert")
    words = (folder / "vocab.txt").read_text("utf-8").split("\n")[: config["vocab_size"]]
    special = {word for word in words if word[0] + word[-1] == "[]"}
    fields = {
        "block_count": config["num_hidden_layers"],
        "context_length": config["max_position_embeddings"],
        "embedding_length": config["hidden_size"],
        "feed_forward_length": config["intermediate_size"],
        "head_count": config["num_attention_heads"],
        "layer_norm_eps": config["layer_norm_eps"],
        "causal_attention": False,
        "pooling_type": gguf.PoolingType.MEAN,
        "tokenizer_model": "bert",
        "token_list": [one if one in special else one[2:] if one.startswith("##") else f"▁{one}" for one in words],
        "token_types": [3 if one in special else 1 for one in words],
        "token_type_count": 2,
        **{
            f"{name}_token_id": number
            for name, number in {"pad": 0, "unk": 100, "bos": 101, "sep": 102, "eos": 102}.items()
        },
    }
    for name, value in fields.items():
        getattr(writer, f"add_{name}")(value)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.BERT, config["num_hidden_layers"])
    for name, tensor in load_file(folder / "model.safetensors").items():
        if "pooler" not in name and "position_ids" not in name:
            writer.add_tensor(names.get_name(name, try_suffixes=(".weight", ".bias")), tensor)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def over_http(folder: Path, given: argparse.Namespace) -> None:
    write_gguf(folder, weights := folder.with_suffix(".gguf"))
    port, host = given.port, "127.0.0.1"
    infinity = (
        f"{given.infinity} v2 --host {host} --port {port + 2} --model-id {folder} --served-model-name minilm "
        "--engine torch --device cpu --no-model-warmup --no-bettertransformer"
    )
    llama = (
        f"{given.llama_server} -m {weights} --embedding --host {host} --port {port + 3} -t {CORES} -tb {CORES} "
        "-b 512 -ub 512 --no-ui --offline"
    )
    with contextlib.ExitStack() as stack:
        cluster, _ = stack.enter_context(cluster_of(1, port))
        cluster.deploy("minilm", folder)
        servers = {
            "idunno": partial(post, f"http://{host}:{port + 1}/v1/embeddings"),
            "Infinity": stack.enter_context(server(infinity, f"http://{host}:{port + 2}/embeddings")),
            "llama-server": stack.enter_context(server(llama, f"http://{host}:{port + 3}/v1/embeddings")),
        }
        for size, connections in ((32, 4), (1, 8)):
            pool = stack.enter_context(ThreadPoolExecutor(connections))
            contenders = {name: in_parts(embed, size, pool) for name, embed in servers.items()}
            race(f"{size} a request, {connections} connections", contenders, paragraphs(192), given.rounds)


# -- jobs, and the bare engine ---------------------------------------------------------------------


@cache
def loaded(folder: Path, quantize: str, threads: int, run_tokens: int) -> engine.Engine:
    os.environ["TOKENIZERS_PARALLELISM"], engine.RUN_TOKENS = "false", run_tokens // threads
    entry = next(file for file in find_model(folder, "", Choices(quantize=quantize)).files if file.name == ENTRY)
    settings = msgspec.convert(json.loads(entry.content)["settings"], Settings)
    return engine.Engine(Setup(folder, folder, threads=threads), settings)


def bare(folder: Path, quantize: str, threads: int, run_tokens: int, texts: list[str]) -> np.ndarray:
    steps = loaded(folder, quantize, threads, run_tokens).encode([(text,) for text in texts], lambda one: one.mean(0))
    return np.array(list(map(normalize, finish(steps).outputs)))


def processes() -> ProcessPoolExecutor:
    return ProcessPoolExecutor(CORES, multiprocessing.get_context("spawn"))


def as_job(folder: Path, given: argparse.Namespace) -> None:
    from sentence_transformers import SentenceTransformer

    def job(model: str, texts: list[str]) -> np.ndarray:
        return np.array([row["output"] for row in cluster.infer(model, texts).results()])

    with cluster_of(1, given.port) as (cluster, _), processes() as pool:
        cluster.deploy("exact", folder)
        cluster.deploy("int8", folder, quantize="int8")
        script = SentenceTransformer(str(folder), device="cpu").encode
        race(
            "float32", {"a job": partial(job, "exact"), "sentence-transformers": script}, paragraphs(640), given.rounds
        )
        contenders = {
            "a job": partial(job, "int8"),
            "the bare engine, processes": in_parts(partial(bare, folder, "int8", 1, 0), 32, pool),
        }
        race("int8", contenders, paragraphs(640), given.rounds)


def by_budget(folder: Path, given: argparse.Namespace) -> None:
    budgets = (256, 0, 512, 1024, 4096)
    with processes() as pool:
        contenders = {
            f"processes, {n} tokens a run": in_parts(partial(bare, folder, "", 1, n), 64, pool) for n in budgets
        }
        contenders |= {f"threads, {n} tokens a run": partial(bare, folder, "", CORES, n) for n in budgets}
        race("the bare engine", contenders, paragraphs(256), given.rounds)


def main() -> None:
    rows = {"http": over_http, "job": as_job, "engine": by_budget}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("row", choices=rows)
    parser.add_argument("--infinity", default="infinity_emb")
    parser.add_argument("--llama-server", default="llama-server")
    parser.add_argument("--port", type=int, default=7700, help="it takes four")
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="idunno-bench-") as work:
        files = snapshot_download(MODEL, allow_patterns=["*.json", "vocab.txt", "model.safetensors"])
        rows[given.row](Path(shutil.copytree(files, Path(work, "minilm"))), given)


if __name__ == "__main__":
    main()

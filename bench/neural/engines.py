"""llama-server in a container with a task, beside the same image under `podman run`.

    python -m bench neural engines [streams] [job] [first] [--rounds N] [--prompts N] [--threads N]

streams   generated tokens a second, while eight clients keep the engine's eight slots busy
job       the same for a job of prompts, from its submission to its results; the bare engine gets
          the same prompts from sixteen threads
first     the time to the first token of an idle engine

Both engines stay loaded, and take turns. The model is SmolLM2-135M-Instruct, on the CPU. The rates
come with the CPU time of idunno's own processes. It takes about five minutes on two cores, after
the first run has built the image. It needs what `scripts/test --containers` installs, on the PATH.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import psutil

import idunno
from tests.cluster.harness import Cluster, free_ports, until
from tests.containers.engine import Engine, busybox_image
from tests.containers.engines.images import llama_server_image

NAME, SLOTS = "llm", 8
ARGUMENTS = f"--parallel {SLOTS} --ctx-size {512 * SLOTS} --cache-ram 0".split()
STREAMS = [16 + 7 * number % 25 for number in range(2 * SLOTS)]
"""The tokens of each stream. They differ, so that requests do not end together."""
FIRST_TOKENS = 40
TASK_ROWS = 32
"""An eighth of the default, so that a short job has several tasks."""
PARTS = ("streams", "job", "first")


def row(number: int) -> dict[str, object]:
    return {"prompt": f"Story {number}", "max_tokens": 6 + number % 7, "temperature": 0}


@contextmanager
def chat(address: str, prompt: object, **fields: object) -> Iterator[http.client.HTTPResponse]:
    body = {"model": NAME, "messages": [{"role": "user", "content": prompt}], "temperature": 0, **fields}
    with closing(http.client.HTTPConnection(address, timeout=600)) as connection:
        connection.request("POST", "/v1/chat/completions", json.dumps(body), {"content-type": "application/json"})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        yield response


def streams(address: str) -> int:
    def stream(tokens: int) -> int:
        with chat(address, f"Tell story {tokens}.", max_tokens=tokens, ignore_eos=True, stream=True) as response:
            assert response.read().endswith(b"data: [DONE]\n\n")
        return tokens

    with ThreadPoolExecutor(SLOTS) as threads:
        return sum(threads.map(stream, STREAMS))


def bare_job(address: str, prompts: int) -> int:
    def answer(number: int) -> int:
        with chat(address, **row(number)) as response:
            return json.load(response)["usage"]["completion_tokens"]

    with ThreadPoolExecutor(2 * SLOTS) as threads:
        return sum(threads.map(answer, range(prompts)))


def our_job(client: idunno.Cluster, prompts: int) -> int:
    job = client.infer(NAME, list(map(row, range(prompts))), batch_size=TASK_ROWS)
    return sum(one["output"]["completion_tokens"] for one in job.results())


def first_token_ms(address: str) -> float:
    began = time.perf_counter()
    with chat(address, "Tell a story.", max_tokens=2, stream=True) as response:
        next(line for line in response if b'"content":"' in line)
        took_ms = 1000 * (time.perf_counter() - began)
        response.read()
    return took_ms


def own_cpu_s(node: int) -> float:
    """Of the node and all that it has started, except the engine."""
    processes = [psutil.Process(node), *psutil.Process(node).children(recursive=True)]
    return sum(sum(one.cpu_times()[:2]) for one in processes if one.name() != "llama-server")


def compare(what: str, bare: Callable[[], int], ours: Callable[[], int], rounds: int, node: int) -> None:
    """Each side returns its tokens. They go first in turn."""
    rates: dict[Callable[[], int], list[float]] = {bare: [], ours: []}
    cpu_s = took_s = 0.0
    for number in range(rounds):
        for side in (ours, bare) if number % 2 else (bare, ours):
            before_s, began = own_cpu_s(node), time.perf_counter()
            tokens, seconds = side(), time.perf_counter() - began
            rates[side].append(tokens / seconds)
            if side is ours:
                cpu_s, took_s = cpu_s + own_cpu_s(node) - before_s, took_s + seconds
    ratios = sorted(one / other for one, other in zip(rates[ours], rates[bare], strict=True))
    print(
        f"{what}: podman run {statistics.median(rates[bare]):.1f} tokens/s, idunno {statistics.median(rates[ours]):.1f}, "
        f"ratio {statistics.median(ratios):.3f} ({ratios[0]:.2f} to {ratios[-1]:.2f}); {cpu_s / took_s:.1%} of a core",
        flush=True,
    )


def compare_first_tokens(bare: str, ours: str) -> None:
    pairs = [(first_token_ms(bare), first_token_ms(ours)) for _ in range(1 + FIRST_TOKENS)][1:]
    bare_ms, ours_ms = map(statistics.median, zip(*pairs, strict=True))
    print(f"first token: podman run {bare_ms:.1f} ms, idunno {ours_ms:.1f} ms ({ours_ms - bare_ms:+.1f})", flush=True)


def run_bare(engine: Engine, image: Path, arguments: list[str], stack: ExitStack) -> str:
    """The address of the engine, once it has loaded."""
    port = free_ports(1)
    engine.podman("load", "--quiet", "--input", image)
    command = ["podman", "run", "--rm", "--pull", "never", "localhost/llama-server", *arguments, "--port", str(port)]
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    stack.callback(process.terminate)

    def has_loaded() -> bool:
        with suppress(OSError, AssertionError):
            return first_token_ms(f"127.0.0.1:{port}") > 0
        return False

    until(has_loaded, "the bare engine", timeout_s=120)
    return f"127.0.0.1:{port}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", default=PARTS)
    parser.add_argument("--rounds", type=int, default=2, help="of the job; the streams get twice as many")
    parser.add_argument("--prompts", type=int, default=3 * TASK_ROWS)
    parser.add_argument("--threads", type=int, default=len(os.sched_getaffinity(0)), help="of each engine")
    given = parser.parse_args()
    arguments = [*ARGUMENTS, "--threads", str(given.threads)]
    with ExitStack() as stack:
        busybox_image()  # it creates the store that this one reads
        engine = Engine(Path(tempfile.mkdtemp(prefix="idunno-engine-")))
        stack.callback(engine.remove)
        os.environ.update(engine.variables)
        image, cluster = llama_server_image(engine), stack.enter_context(Cluster(1))
        client = stack.enter_context(idunno.connect(str(cluster.directory)))
        client.deploy(NAME, f"image:{image}", task="chat", arguments=arguments)
        bare, ours, node = run_bare(engine, image, arguments, stack), cluster.members()[0]["http"], cluster.pid("n1")
        streams(bare), streams(ours)  # each slot caches the system prompt
        if "first" in given.parts:
            compare_first_tokens(bare, ours)
        if "streams" in given.parts:
            compare(f"{SLOTS} streams", partial(streams, bare), partial(streams, ours), 2 * given.rounds, node)
        if "job" in given.parts:
            sides = partial(bare_job, bare, given.prompts), partial(our_job, client, given.prompts)
            compare(f"a job of {given.prompts} prompts", *sides, given.rounds, node)


if __name__ == "__main__":
    main()

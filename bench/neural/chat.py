"""A GGUF model through the gateway, beside the bare engine, and how soon a disconnect stops it.

    python -m bench neural chat MODEL.gguf [speed] [cancel]

speed    generated tokens a second at 1 and 4 streams; contenders alternate, and medians are shown
cancel   from closing the connection at another node to the last work of the model's process

It needs xllamacpp.
"""

from __future__ import annotations

import http.client
import json
import os
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import xllamacpp

from tests.cluster.harness import Cluster
from tests.cluster.serving.test_chat import CHAT, engines, send

TOKENS, ROUNDS, SLOTS = 64, 7, 4
ASKED = {"model": "chat", "messages": [{"role": "user", "content": "Tell a story."}], "temperature": 0}
ENDLESS = ASKED | {"ignore_eos": True}
BODY = ENDLESS | {"max_tokens": TOKENS, "stream": True}
LONG_PROMPT = ENDLESS | {"messages": [{"role": "user", "content": "word " * 3000}]}


def bare_engine(path: Path, folder: str) -> xllamacpp.Server:
    params = xllamacpp.CommonParams()
    params.model.path, params.hostnames = str(path), [f"{folder}/bare.sock"]
    params.cpuparams.n_threads = params.cpuparams_batch.n_threads = len(os.sched_getaffinity(0))
    params.n_parallel, params.n_ctx, params.cache_ram_mib, params.ui, params.verbosity = (
        SLOTS,
        SLOTS * 4096,
        0,
        False,
        1,
    )
    return xllamacpp.Server(params)


def through(address: str) -> None:
    assert send(address, CHAT, BODY).getresponse().read().endswith(b"data: [DONE]\n\n")


def tokens_per_s(ask, streams: int) -> float:
    with ThreadPoolExecutor(streams) as threads:
        began = time.perf_counter()
        list(threads.map(lambda _: ask(), range(streams)))
        return streams * TOKENS / (time.perf_counter() - began)


def speed(server: xllamacpp.Server, address: str) -> None:
    contenders = {
        "bare engine": partial(server.handle_chat_completions, json.dumps(BODY).encode(), lambda chunk: False),
        "gateway": partial(through, address),
    }
    for streams in (1, SLOTS):
        rounds = [{name: tokens_per_s(ask, streams) for name, ask in contenders.items()} for _ in range(1 + ROUNDS)][1:]
        for name in contenders:
            ratios = sorted(one[name] / one["bare engine"] for one in rounds)
            rate = statistics.median(one[name] for one in rounds)
            print(f"{streams} streams, {name}: {rate:.1f} tokens/s, ratio {statistics.median(ratios):.3f}", end=" ")
            print(f"({ratios[0]:.2f} to {ratios[-1]:.2f})", flush=True)


def cpu_s(pid: int) -> float:
    return sum(int((task / "schedstat").read_text().split()[0]) for task in Path(f"/proc/{pid}/task").iterdir()) / 1e9


def seconds_to_idle(pid: int, connections: list[http.client.HTTPConnection]) -> float:
    for connection in reversed(connections):
        connection.close()
    began = busy = time.perf_counter()
    used = cpu_s(pid)
    while time.perf_counter() < busy + 0.5:
        time.sleep(0.01)
        before, used = used, cpu_s(pid)
        busy = time.perf_counter() if used - before > 0.002 else busy
    return busy - began


def cancel(pid: int, far: str) -> None:
    cases = {
        "generating, streamed": [(CHAT, ENDLESS | {"stream": True})],
        "generating, not streamed": [(CHAT, ENDLESS)],
        "native request": [("/models/chat", "Write a very long story, in twenty chapters.")],
        f"{SLOTS} generating and 8 queued": [(CHAT, ENDLESS)] * (SLOTS + 8),
        "reading a prompt of 3,000 tokens": [(CHAT, LONG_PROMPT)],
    }
    for name, requests in cases.items():
        times = []
        for _ in range(5):
            before, connections = cpu_s(pid), [send(far, path, body) for path, body in requests]
            time.sleep(0.7)
            assert cpu_s(pid) > before + 0.3, "the model is not working"
            times.append(seconds_to_idle(pid, connections))
        print(f"{name}: idle after {statistics.median(times):.2f} s, at most {max(times):.2f} s", flush=True)
    before = cpu_s(pid)
    time.sleep(2)
    print(f"idle: {(cpu_s(pid) - before) / 2:.2%} of a core")


def deploy(cluster: Cluster, folder: str) -> tuple[int, str]:
    """The model's process, and the address of a node: one without that process, if there is one."""
    cluster.command("deploy", "chat", folder, "--workers", "1", "--option", f"slots={SLOTS}", timeout_s=600)
    ((worker, pid),) = engines(cluster)
    return pid, min(cluster.members(), key=lambda one: one["name"] == worker)["http"]


def main() -> None:
    path, parts = Path(sys.argv[1]).resolve(), sys.argv[2:] or ["speed", "cancel"]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, path.name).symlink_to(path)
        Path(folder, "requirements.txt").touch()  # the same engine as here
        if "speed" in parts:
            with Cluster(1) as cluster:  # several nodes would divide the cores among themselves
                _, address = deploy(cluster, folder)
                speed(bare_engine(path, folder), address)
        if "cancel" in parts:
            with Cluster(2) as cluster:
                cancel(*deploy(cluster, folder))


if __name__ == "__main__":
    main()

"""What the sandbox and the packages of models cost.

    python -m bench hosting sandbox [ROW ...]

cost    the digits in a sandboxed process and in a free one, in turns
deploy  a model whose numpy is installed already, on four workers (the first deploy needs an index)

Both processes of `cost` pass large outputs through files in their folder, so that is not compared.
"""

from __future__ import annotations

import asyncio
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import numpy as np
import uvloop

from bench.support.job_clusters import cluster_of, run
from idunno.ipc.control import Load, Run
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child.factory import ChildFactory
from idunno.worker.processes.runner import ProcessRole
from idunno.worker.tasks.scorers import INLINE_BYTES_MAX

DIGITS = Path(__file__).parents[2] / "examples" / "digits" / "digits.onnx"
ROUNDS = 7


async def one_process(factory: ChildFactory, folder: Path) -> dict[str, float]:
    """Milliseconds for each step."""
    began, took = time.perf_counter(), {}

    def note(step: str, count: int = 1) -> None:
        nonlocal began
        took[step], began = (time.perf_counter() - began) * 1000 / count, time.perf_counter()

    runner = await factory()
    note("start")
    await runner.load(Load(str(folder / "model"), "onnx", 1), ProcessRole("digits"), timeout_s=60)
    note("load")
    for rows, count in ((1, 1000), (100, 200), (1000, 50), (100_000, 1)):
        for _ in range(count):
            ran = await runner.run(
                Run(f"{folder}/rows.npy", "npy", 0, rows, f"{folder}/out", inline=INLINE_BYTES_MAX), timeout_s=60
            )
            if ran.size > INLINE_BYTES_MAX:
                (folder / "out").unlink()  # as the agent does
        note(f"task of {rows:,}", count)
    await runner.close()
    return took


def cost(port: int) -> None:
    async def measure(folder: Path) -> None:
        times = defaultdict(list)
        for _ in range(ROUNDS):
            for is_on in (False, True):
                for step, ms in (await one_process(ChildFactory(Sandboxes(str(folder), is_on=is_on)), folder)).items():
                    times[step, is_on].append(ms)
        for step in dict.fromkeys(step for step, _ in times):
            free, sandboxed = (statistics.median(times[step, is_on]) for is_on in (False, True))
            print(f"{step}: {free:.3f} ms free, {sandboxed:.3f} ms sandboxed")

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "model").mkdir()
        (folder / "model" / DIGITS.name).write_bytes(DIGITS.read_bytes())
        np.save(folder / "rows.npy", np.random.default_rng(0).random((100_000, 64), np.float32))
        asyncio.Runner(loop_factory=uvloop.new_event_loop).run(measure(folder))


def deploy(port: int) -> None:
    with cluster_of(5, port) as (cluster, directory):
        folder = directory.parent / "model"
        folder.mkdir()
        (folder / "requirements.txt").write_text("numpy==1.26.4\n")
        (folder / "model.py").write_text("def predict(batch):\n    return batch.sum(axis=1)\n")
        times = []
        for number in range(1 + ROUNDS):
            began = time.monotonic()
            workers = cluster.deploy(f"m{number}", folder, told=lambda line: None).workers
            times.append(time.monotonic() - began)
            assert [worker.state for worker in workers] == ["ready"] * 4
            cluster.undeploy(f"m{number}")
        print(f"first {times[0]:.2f} s; then median {statistics.median(times[1:]):.2f} s, worst {max(times[1:]):.2f} s")


if __name__ == "__main__":
    run(__doc__, [cost, deploy])

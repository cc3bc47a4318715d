"""How fast jobs are, on real clusters with four workers.

    python -m bench jobs stored [ROW ...]

tasks     tasks of one query
first     the first job of a new model, with its answers read
large     a million rows of a stored input
calls     a model that takes 30 ms a call, and one of which only the first rows are slow
kinds     a model and a chain on one node, each on a stored input and on a dataset
deaths    how long a job is slow after a worker or the scheduler was killed
arrays    a convolutional net on one node, beside a pool of two processes
photos    the same from JPEG files

The CPU time is that of all nodes and their models together. In `arrays` and `photos` the jobs and
the pool take turns, since a machine's speed drifts. Each round stores a new input, and runs two
jobs on it: the worker has to fetch it for the first.
"""

from __future__ import annotations

import contextlib
import io
import itertools
import multiprocessing
import os
import signal
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
from PIL import Image

import idunno
from bench.support.job_clusters import cluster_of, ones, run, save_layers
from bench.support.online_net import SHAPE, save_net
from idunno.node.admin.up_and_down import up
from idunno.node.directory.identity import running_pid

DIGITS = str(Path(__file__).parents[2] / "examples" / "digits" / "digits.onnx")
TASKS, FIRST_ROWS, LARGE_ROWS, CALL_ROWS, IMAGES = 6_000, 20_000, 1_000_000, 200_000, 2_000
ROUNDS = 8
NORMAL = 0.8
"""Of the rate before a death."""
QUIET_S = 2.5
"""After a deploy the other workers load the model, and start the process for the next one."""


def digits(count: int) -> np.ndarray:
    return np.random.default_rng(1).integers(0, 16, (count, 1, 8, 8), np.uint8)


def cpu_s(directory: Path) -> float:
    nodes, ticks = {running_pid(node.parent) for node in directory.glob("n*/node.toml")}, 0
    for process in Path("/proc").glob("[0-9]*"):
        try:
            fields = (process / "stat").read_text().rpartition(")")[2].split()
        except OSError:  # it has ended
            continue
        if int(process.name) in nodes or int(fields[1]) in nodes:
            ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def timed(directory: Path, count: int, what: str) -> Iterator[None]:
    before_s, start = cpu_s(directory), time.monotonic()
    yield
    passed_s, used_s = time.monotonic() - start, cpu_s(directory) - before_s
    print(f"{what}: {passed_s:.2f} s, {count / passed_s:,.0f}/s, {used_s / count * 1e6:,.2f} us of CPU time each")


def tasks(port: int) -> None:
    with cluster_of(5, port) as (cluster, directory):
        cluster.deploy("short", DIGITS)
        time.sleep(QUIET_S)
        for _ in range(3):
            with timed(directory, TASKS, "tasks of one query"):
                info = cluster.infer("short", digits(TASKS), batch_size=1).wait()
            assert (info.done, info.errors, info.tasks.success) == (TASKS, 0, TASKS)
        assert cluster.rates().models[0].queries_done == 3 * TASKS


def first(port: int) -> None:
    with cluster_of(5, port) as (cluster, directory):
        for number in range(4):
            time.sleep(QUIET_S)
            cluster.deploy(f"new{number}", DIGITS)
            rows = digits(FIRST_ROWS) + number
            with timed(directory, FIRST_ROWS, "first job of a new model, answers read"):
                read = sum(1 for _ in cluster.infer(f"new{number}", rows).results())
            assert read == FIRST_ROWS


def large(port: int) -> None:
    with cluster_of(5, port) as (cluster, directory):
        np.save(directory.parent / "large.npy", digits(LARGE_ROWS))
        cluster.put(directory.parent / "large.npy", "large.npy")
        cluster.deploy("large", DIGITS)
        for _ in range(3):
            with timed(directory, LARGE_ROWS, "rows of a stored input"):
                info = cluster.infer("large", "sdfs:large.npy").wait()
            assert (info.done, info.errors) == (LARGE_ROWS, 0)


def calls(port: int) -> None:
    with cluster_of(5, port) as (cluster, directory):
        for name, seconds in (("fixed", "0.03"), ("falling", "0.03 * (batch[:, 0] < 50).sum()")):
            path = directory.parent / f"{name}.py"
            path.write_text(f"import time\ndef predict(batch):\n    time.sleep({seconds})\n    return batch[:, 0]\n")
            cluster.deploy(name, path)
            rows = np.arange(CALL_ROWS).reshape(-1, 1)
            cluster.infer(name, rows[:1]).wait()
            with timed(directory, CALL_ROWS, f"{name} cost"):
                info = (job := cluster.infer(name, rows)).wait()
            assert [row["output"] for row in job.results()] == list(range(CALL_ROWS))
            print(f"    in {info.tasks.success} tasks")


def kinds(port: int) -> None:
    with cluster_of(1, port) as (cluster, directory), tempfile.TemporaryDirectory() as folder:
        table, model = Path(folder, "rows.csv"), Path(folder, "half.py")
        np.savetxt(table, np.arange(2 * LARGE_ROWS).reshape(-1, 2), "%d", ",", header="x,z", comments="")
        model.write_text("import numpy as np\ndef predict(batch: np.ndarray):\n    return batch / 2\n")
        cluster.put(table, "in/rows.csv")
        cluster.deploy("half", model)
        cluster.set_application("chain", ["half", "half"])
        for name, turn in itertools.product(("half", "chain"), range(3)):
            with timed(directory, LARGE_ROWS, f"{name}, stored"):
                assert cluster.infer(name, "sdfs:in/rows.csv").wait().done == LARGE_ROWS
            with timed(directory, LARGE_ROWS, f"{name}, dataset"):
                assert cluster.infer(name, "sdfs:in/", output=f"sdfs:{name}{turn}/").wait().done == LARGE_ROWS


def progress(cluster: idunno.Cluster, job: idunno.Job, seconds: float) -> tuple[list[float], list[int]]:
    """Times from now on, and the queries that were done by then."""
    began, times, done = time.monotonic(), [], []
    while not times or times[-1] < seconds:
        done.append(cluster.job(job).done)
        times.append(time.monotonic() - began)
        time.sleep(0.05)
    return times, done


def slow_s(times: list[float], done: list[int], before: int, rate: float) -> float:
    """The time from which on each second has NORMAL of the rate, and does not begin with a
    standstill."""
    starts = np.arange(0.0, times[-1] - 1, 0.05)
    now, soon, later = (np.array([before, *done])[np.searchsorted(times, starts + s, "right")] for s in (0, 0.25, 1))
    return max(starts[(later - now < NORMAL * rate) | (soon == now)] + 0.05, default=0.0)


def deaths(port: int) -> None:
    with cluster_of(5, port) as (cluster, directory):
        cluster.deploy("slow", save_layers(directory.parent / "slow.onnx", 20))
        job = cluster.infer("slow", ones(500_000), batch_size=64)
        for role in ("worker", "scheduler") * 2:
            time.sleep(QUIET_S)
            members = cluster.members()
            victim = next(one.name for one in members if one.role == role)
            with idunno.connect(str(directory / next(one.name for one in members if one.name != victim))) as there:
                times, done = progress(there, job, 2.0)
                rate = (done[-1] - done[0]) / (times[-1] - times[0])
                os.kill(running_pid(directory / victim), signal.SIGKILL)
                before, (times, done) = done[-1], progress(there, job, 4.0)
            took_s = slow_s(times, done, before, rate)
            halves = np.diff(np.interp(np.arange(0.0, 4.1, 0.5), [0.0, *times], [before, *done])) * 2 / rate
            print(f"{role} killed: back to {NORMAL:.0%} of {rate:,.0f} queries/s after {took_s:.2f} s")
            print("    of that rate in each half second:", *(f"{one:.2f}" for one in halves))
            up(directory)


def _open_session(model: Path) -> None:
    import onnxruntime

    global SESSION
    settings = onnxruntime.SessionOptions()
    settings.intra_op_num_threads = settings.inter_op_num_threads = 1
    SESSION = onnxruntime.InferenceSession(model, settings)


def _answer(path: Path, begin: int) -> np.ndarray:
    if path.suffix == ".npy":
        batch = np.load(path, mmap_mode="r")[begin : begin + 16].astype(np.float32)
    else:
        with zipfile.ZipFile(path) as archive:
            files = [Image.open(archive.open(f"{at}.jpg")) for at in range(begin, begin + 16)]
            small = [np.asarray(one.convert("RGB").resize(SHAPE[1:], Image.Resampling.BILINEAR)) for one in files]
        batch = np.stack(small).transpose(0, 3, 1, 2).astype(np.float32) / 255
    return SESSION.run(None, {"x": batch})[0]


def _save_arrays(folder: Path, seed: int) -> Path:
    np.save(folder / "images.npy", np.random.default_rng(seed).integers(0, 256, (IMAGES, *SHAPE), np.uint8))
    return folder / "images.npy"


def _save_photos(folder: Path, seed: int) -> Path:
    rng, files = np.random.default_rng(seed), [io.BytesIO() for _ in range(20)]
    for file in files:
        Image.fromarray(rng.integers(0, 256, (75, 100, 3), np.uint8)).resize((500, 375)).save(file, "JPEG")
    with zipfile.ZipFile(folder / "photos.zip", "w") as archive:
        for at in range(IMAGES):
            archive.writestr(f"{at}.jpg", files[at % len(files)].getvalue())
    return folder / "photos.zip"


def _beside_a_pool(port: int, save: Callable[[Path, int], Path]) -> None:
    with cluster_of(1, port) as (cluster, directory):
        model, rounds = save_net(directory.parent / "net.onnx"), []
        model.with_suffix(".toml").write_text(f"[image]\nscale = {1 / 255}\n")
        cluster.deploy("net", model)
        with multiprocessing.get_context("spawn").Pool(2, _open_session, (model,)) as pool:
            for seed in range(ROUNDS):
                path = save(directory.parent, seed)
                cluster.put(path, path.name)
                os.sync()  # or the system writes these files during the job
                pool.starmap(_answer, [(path, 0)] * 4, chunksize=1)
                times = [time.monotonic()]
                cluster.infer("net", f"sdfs:{path.name}").wait()
                times.append(time.monotonic())
                expected = pool.starmap(_answer, [(path, at) for at in range(0, IMAGES, 16)], chunksize=1)
                times.append(time.monotonic())
                (job := cluster.infer("net", f"sdfs:{path.name}")).wait()
                rounds.append(np.diff([*times, time.monotonic()]))
                found = [row["output"] for row in job.results()]
                np.testing.assert_allclose(found, np.concatenate(expected), rtol=1e-4, atol=1e-4)
    first_s, pool_s, second_s = np.transpose(rounds)
    for which, job_s in (("a new input", first_s), ("a cached input", second_s)):
        rates = f"{IMAGES / job_s.mean():.0f}/s, a pool {IMAGES / pool_s.mean():.0f}/s"
        print(
            f"{path.name}, {which}: {rates}: {pool_s.sum() / job_s.sum():.2f}; each round {(pool_s / job_s).round(2)}"
        )


def arrays(port: int) -> None:
    _beside_a_pool(port, _save_arrays)


def photos(port: int) -> None:
    _beside_a_pool(port, _save_photos)


if __name__ == "__main__":
    run(__doc__, [tasks, first, large, calls, kinds, deaths, arrays, photos])

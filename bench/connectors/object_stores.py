"""Scores 2 GB of Parquet from a bucket into the bucket, and reports each process's peak memory.

    python -m bench connectors object_stores [pandas] [spark] [--gb 2] [--columns 64] [--nodes 3]
        [--port N]

`pandas` is one object with pyarrow's default row groups of 1,048,576 rows. `spark` is a prefix with
parts of 128 MB in Hive folders. It needs SeaweedFS (CONTRIBUTING.md), the extra `test`, and room
for 8 times the data.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import onnx
import pyarrow as pa
import pyarrow.parquet as pq
from onnx import TensorProto, helper, numpy_helper

from bench.support.job_clusters import cluster_of
from idunno.node.directory.identity import running_pid
from tests.connectors import seaweed

LAYOUTS = ("pandas", "spark")
KINDS = {"idunno.runner": "runner", "idunno.gateway": "gateway", "idunno.node": "node"}


def save_model(path: Path, width: int) -> Path:
    """Its output is the sum of a row."""
    graph = helper.make_graph(
        [helper.make_node("MatMul", ["x", "ones"], ["sum"])],
        "sum",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, ["N", width])],
        [helper.make_tensor_value_info("sum", TensorProto.FLOAT, ["N", 1])],
        [numpy_helper.from_array(np.ones((width, 1), np.float32), "ones")],
    )
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8), str(path))
    return path


def store_input(store, layout: str, size: float, width: int, folder: Path) -> tuple[str, np.ndarray]:
    """The key, and the right outputs."""
    row_bytes = 8 * (width + 1)
    rows = 1024 * 1024 if layout == "pandas" else 128_000_000 // row_bytes
    values = np.random.default_rng(0).random((width, rows))
    groups, path = max(1, round(size / (rows * row_bytes))), folder / "input.parquet"
    columns = {f"x{at}": column for at, column in enumerate(values)}
    tables = [pa.table({"id": np.arange(rows) + at * rows, **columns}) for at in range(groups)]
    if layout == "pandas":
        pq.write_table(pa.concat_tables(tables), path, row_group_size=rows)
        store.put("pandas.parquet", path)
    for at, table in enumerate(tables if layout == "spark" else ()):
        pq.write_table(table, path, use_dictionary=False)  # Spark drops a dictionary that saves nothing
        store.put(f"spark/day={at // 4}/part-{at:05}.snappy.parquet", path)
    path.unlink()
    return "pandas.parquet" if layout == "pandas" else "spark/", np.tile(values.sum(axis=0), groups)


def note_peaks(peaks: dict[str, int], client: int, nodes: list[int]) -> None:
    """Of the client, the nodes and all that they have started, in bytes."""
    todo = [client, *nodes]
    for pid in todo:
        try:
            process = Path(f"/proc/{pid}")
            command, status = (process / "cmdline").read_text(), (process / "status").read_text()
            todo += [int(one) for task in process.glob("task/*/children") for one in task.read_text().split()]
        except OSError:  # it has ended
            continue
        if "VmHWM:" in status:
            kind = (
                "client" if pid == client else next((kind for name, kind in KINDS.items() if name in command), "other")
            )
            peaks[kind] = max(peaks.get(kind, 0), 1024 * int(status.split("VmHWM:")[1].split()[0]))


def measure(server: seaweed.Seaweed, layout: str, options: argparse.Namespace, folder: Path) -> None:
    store = server.store()
    key, expected = store_input(store, layout, options.gb * 1e9, options.columns, folder)
    size = sum(one["size"] for one in store.list().collect() if one["path"].startswith(key))
    with cluster_of(options.nodes, options.port) as (cluster, directory):
        cluster.deploy("sum", save_model(folder / "sum.onnx", options.columns))
        nodes = [running_pid(path.parent) for path in directory.glob("n*/node.toml")]
        url, keep = f"s3://{seaweed.BUCKET}", "id,day" if layout == "spark" else "id"
        words = ["infer", "sum", f"{url}/{key}", "-o", f"{url}/scored.parquet", "--keep", keep, "--cluster", directory]
        variables = {name: value for name, value in os.environ.items() if not seaweed.is_foreign(name)}
        began, peaks = time.monotonic(), {}
        client = subprocess.Popen(
            [sys.executable, "-m", "idunno", *words], env=variables | seaweed.environment(server.endpoint)
        )
        while client.poll() is None:
            note_peaks(peaks, client.pid, nodes)
            time.sleep(0.1)
        seconds = time.monotonic() - began
    assert client.returncode == 0
    assert {"client", *KINDS.values()} <= peaks.keys(), peaks
    scored = pq.read_table(pa.BufferReader(store.get("scored.parquet").bytes()))
    np.testing.assert_array_equal(scored["id"], np.arange(len(expected)))
    np.testing.assert_allclose(np.hstack(scored.columns[-1].to_numpy()), expected, rtol=1e-5)
    memory = ", ".join(f"{kind} {peak / 1e6:.0f} MB" for kind, peak in sorted(peaks.items()))
    print(f"{layout}: {size / 1e9:.2f} GB, {len(expected):,} rows, {seconds:.0f} s; {memory}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("layouts", nargs="*", metavar="LAYOUT")
    parser.add_argument("--gb", type=float, default=2.0)
    parser.add_argument("--columns", type=int, default=64)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--port", type=int, default=27_700)
    options = parser.parse_args()
    for layout in options.layouts or LAYOUTS:
        with tempfile.TemporaryDirectory(prefix="idunno-bench-") as name, seaweed.Seaweed(Path(name)) as server:
            measure(server, layout, options, Path(name))


if __name__ == "__main__":
    main()

"""Clusters and models for bench/jobs/stored.py and bench/hosting/sharing.py."""

from __future__ import annotations

import argparse
import contextlib
import logging
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

import idunno
from idunno.node.admin.up_and_down import down, up

WIDTH = 8
"""Of a row."""


@contextlib.contextmanager
def cluster_of(nodes: int, port: int, model_memory: str = "") -> Iterator[tuple[idunno.Cluster, Path]]:
    """A client of a new cluster, and its directory. Of five nodes four work, else all."""
    with tempfile.TemporaryDirectory(prefix="idunno-bench-") as name:
        directory = Path(name) / "cluster"
        up(directory, nodes, port, port + nodes)
        try:
            if model_memory:
                down(directory)
                for node in directory.glob("n*/node.toml"):
                    node.write_text(node.read_text().replace('model_memory = ""', f'model_memory = "{model_memory}"'))
                up(directory)
            with idunno.connect(str(directory), timeout_s=120.0) as cluster:
                yield cluster, directory
        finally:
            down(directory)


def save_layers(path: Path, layers: int, number: int = 0) -> Path:
    """A model whose cost grows with its layers of a million weights. Without any it is tiny, and
    its answer to a row of ones is [WIDTH, number]."""
    inner = 1024 if layers else WIDTH
    last = np.ones((inner, 2), np.float32)
    last[:, 1] = number / inner
    weights = {"first": np.eye(WIDTH, inner, dtype=np.float32), "last": last}
    if layers:
        weights["next"] = np.full((inner, inner), 1 / inner, np.float32)
    names = ["first", *["next"] * layers, "last"]
    graph = helper.make_graph(
        [helper.make_node("MatMul", [f"y{at}", name], [f"y{at + 1}"]) for at, name in enumerate(names)],
        "layers",
        [helper.make_tensor_value_info("y0", TensorProto.FLOAT, ["N", WIDTH])],
        [helper.make_tensor_value_info(f"y{len(names)}", TensorProto.FLOAT, ["N", 2])],
        [numpy_helper.from_array(values, name) for name, values in weights.items()],
    )
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8), str(path))
    return path


def ones(rows: int) -> np.ndarray:
    return np.ones((rows, WIDTH), np.float32)


def run(description: str | None, rows: list[Callable[[int], None]]) -> None:
    """Measure the rows that the command line names, or all. Each is given the first port."""
    by_name = {row.__name__: row for row in rows}
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW")
    parser.add_argument("--port", type=int, default=27_500)
    logging.getLogger("idunno").setLevel(logging.ERROR)  # notes on how inputs were read
    options = parser.parse_args()
    if unknown := set(options.rows) - by_name.keys():
        parser.error(f"there is no row {min(unknown)}")
    for name in options.rows or by_name:
        by_name[name](options.port)

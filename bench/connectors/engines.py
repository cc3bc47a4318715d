"""Rows per second in Dask, Polars, Ray and Spark: idunno's two predictors, and the model's library.

    OMP_NUM_THREADS=1 python -m bench connectors engines FOLDER [ENGINE ...]

It needs the environment `.venv-clients/engines`, which `scripts/test --clients` makes. FOLDER keeps
the trained models. Each engine runs two partitions at once, and the node shares its cores. All
three ways load the model once for each process, which the best of three runs leaves out. Their sums
of the probabilities are compared. The last column is the engine's own limit: constants for outputs.
"""

from __future__ import annotations

import sys
import time
from functools import partial
from pathlib import Path

import dask.dataframe as dd
import numpy as np
import polars as pl
import pyarrow as pa

import idunno
from bench.peers.engine_booster import Library
from bench.support import tables_data
from tests.clients import engines, nodes

ROWS, PARTITIONS, RUNS = 1_000_000, 4, 3


def compare(engine, models, total):
    """`total(function, predict)` scores all rows with the function. `predict` knows the schema."""
    for name, (library, local, remote) in models.items():
        functions, totals = (library, local, remote, library.without_model()), []
        rates = np.zeros(len(functions))
        for _ in range(RUNS):  # in turns, since a JVM keeps getting faster
            for at, function in enumerate(functions):
                began = time.perf_counter()
                totals.append(total(function, remote))
                rates[at] = max(rates[at], ROWS / 1000 / (time.perf_counter() - began))
            totals.pop()
        assert np.allclose(totals, totals[0])
        others = " | ".join(f"{rate:,.0f} ({rate / rates[0]:.1f})" for rate in rates[1:])
        print(f"| {engine} | {name} | {rates[0]:,.0f} | {others} |", flush=True)


def on_dask(models, frame):
    def total(function, predict):
        return parts.map_partitions(function, meta=predict(frame[:0])).compute().iloc[:, -1].sum()

    parts = dd.from_pandas(frame, npartitions=PARTITIONS).persist()
    compare("Dask", models, total)


def on_polars(models, frame):
    def total(function, predict):
        scored = lazy.map_batches(function, schema=predict.schema(lazy), streamable=True)
        return scored.collect(engine="streaming")[:, -1].sum()

    lazy = pl.from_pandas(frame).lazy()
    compare("Polars", models, total)


def on_ray(models, frame):
    def total(function, _):
        return data.map_batches(function, batch_format="pyarrow", batch_size=None).to_pandas().iloc[:, -1].sum()

    with engines.ray_node(store_mib=2_000) as ray:
        step = ROWS // PARTITIONS
        data = ray.data.from_arrow([pa.Table.from_pandas(frame[at : at + step]) for at in range(0, ROWS, step)])
        compare("Ray", models, total)


def on_spark(models, frame):
    def total(function, predict):
        scored = data.mapInArrow(lambda batches: map(function, batches), predict.schema(data))
        return scored.groupBy().sum(scored.columns[-1]).first()[0]

    with engines.spark_session(cores=2) as spark:
        data = spark.createDataFrame(frame).repartition(PARTITIONS).cache()
        compare("Spark", models, total)


def main(folder, *names):
    ways = {"dask": on_dask, "polars": on_polars, "ray": partial(engines.confined, on_ray), "spark": on_spark}
    frame = tables_data.table(ROWS).drop(columns="plan").assign(id=np.arange(ROWS))
    with nodes.running(1) as running, idunno.connect(running.directory) as cluster:
        models = {}
        for name in ("xgb500", "lgb500"):
            path = Path(folder).resolve() / tables_data.MODELS[name]
            if not path.exists():
                tables_data.make(path.parent, name)
            path.with_suffix(".requirements.txt").touch()  # the node's own packages
            cluster.deploy(name, path)
            predictors = (cluster.predictor(name, keep="id", local=local) for local in (True, False))
            models[name] = (Library(path), *predictors)
        print("| engine | model | library | local=True | remote | no model |\n" + "| --- " * 6 + "|", flush=True)
        for name in names or ways:
            ways[name](models, frame)


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Rows per second from Dask, Polars, Ray and Spark, beside the same model inside the engine.

    python -m bench.engines [ENGINE ...]

It needs the environment `.venv-clients/engines`, which `scripts/test --clients` makes. The sum of
the probabilities is compared between both ways.
"""

from __future__ import annotations

import sys
import tempfile
import time
from functools import partial

import dask.dataframe as dd
import joblib
import numpy as np
import polars as pl
from sklearn.ensemble import RandomForestClassifier

import idunno
from tests.clients import engines, nodes

ROWS, PARTITIONS, RUNS = 200_000, 4, 3


def inside(model, frame):
    probabilities = model.predict_proba(frame[engines.FEATURES])
    label = model.classes_.take(probabilities.argmax(axis=1))
    return frame[["id"]].assign(label=label, probability_no=probabilities[:, 0], probability_yes=probabilities[:, 1])


def compare(engine, pairs, total):
    """`total(function, predict)` scores all rows with the function. `predict` knows the schema."""
    for name, (predict, model) in pairs.items():
        seconds, totals = [], []
        for function in (predict, partial(inside, model)):
            took = []
            for _ in range(RUNS):
                began = time.perf_counter()
                totals.append(total(function, predict))
                took.append(time.perf_counter() - began)
            seconds.append(min(took))
        assert np.allclose(totals, totals[0])
        ours, theirs = (ROWS / one for one in seconds)
        print(f"| {engine} | {name} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.2f} |", flush=True)


def on_dask(pairs, frame):
    parts = dd.from_pandas(frame, npartitions=PARTITIONS)
    compare(
        "Dask", pairs, lambda f, predict: parts.map_partitions(f, meta=predict(frame[:0])).compute().iloc[:, 3].sum()
    )


def on_polars(pairs, frame):
    def total(function, predict):
        call = function if function is predict else lambda part: pl.from_pandas(function(part.to_pandas()))
        return lazy.map_batches(call, schema=predict.schema(lazy)).collect()["probability_yes"].sum()

    lazy = pl.from_pandas(frame).lazy()
    compare("Polars", pairs, total)


def on_ray(pairs, frame):
    with engines.ray_node() as ray:
        data = ray.data.from_pandas([frame[at::PARTITIONS] for at in range(PARTITIONS)])
        compare("Ray", pairs, lambda f, _: data.map_batches(f, batch_format="pandas").to_pandas().iloc[:, 3].sum())


def on_spark(pairs, frame):
    def total(function, predict):
        scored = data.mapInPandas(lambda parts: map(function, parts), predict.schema(data))
        return scored.groupBy().sum("probability_yes").first()[0]

    with engines.spark_session() as spark:
        data = spark.createDataFrame(frame).repartition(PARTITIONS).cache()
        compare("Spark", pairs, total)


def main():
    ways = {"dask": on_dask, "polars": on_polars, "ray": partial(engines.confined, on_ray), "spark": on_spark}
    forest = RandomForestClassifier(100, random_state=0)
    models = {"linear": engines.churn_model(), "forest": engines.churn_model(forest)}
    with nodes.running(1) as running, idunno.connect(running.directory) as cluster, tempfile.TemporaryDirectory() as at:
        for name, model in models.items():
            cluster.deploy(name, joblib.dump(model, f"{at}/{name}.joblib")[0])
        pairs = {name: (cluster.predictor(name, keep="id"), model) for name, model in models.items()}
        print("| engine | model | idunno | inside the engine | ratio |\n| --- | --- | --- | --- | --- |", flush=True)
        for name in sys.argv[1:] or ways:
            ways[name](pairs, engines.customers(ROWS))


if __name__ == "__main__":
    main()

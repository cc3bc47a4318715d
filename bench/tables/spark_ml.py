"""Spark ML pipelines on one node, beside Spark's own `transform` on the same cores.

    python -m bench tables spark_ml [--rows N] [--port N]

forest  an indexer, a one-hot encoder, 20 numbers, and 100 trees of depth 5
linear  the same columns, a scaler, and logistic regression
text    30 words a row, hashed to 262,144 features, IDF, and logistic regression

Jobs go from Parquet to Parquet; the second of two runs is timed. Spark's request is `transform` and
`collect` of one row in a running session, without HTTP. It needs wrk, Java, pyspark and pandas.
"""

from __future__ import annotations

import argparse
import json
import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pyspark.ml import Pipeline, classification, feature
from pyspark.sql import SparkSession

import idunno
from bench.support.online_load import HttpCluster, Target

NUMBERS = [f"x{at}" for at in range(20)]
TRAINING_ROWS = 2000


def table(rows: int, seed: int, *, is_text: bool) -> Any:
    random = np.random.default_rng(seed)
    if is_text:
        words = random.zipf(1.3, (rows, 30)) % 50_000
        texts = [" ".join(f"Word{word}" for word in row) for row in words.tolist()]
        return pa.table({"text": texts, "label": (words[:, 0] < 4) * 1.0})
    numbers, kinds = random.normal(size=(len(NUMBERS), rows)), random.integers(8, size=rows)
    label = (numbers[:5].sum(axis=0) + kinds % 3 + random.normal(size=rows) > 1) * 1.0
    return pa.table(dict(zip(NUMBERS, numbers, strict=True)) | {"kind": [f"k{one}" for one in kinds], "label": label})


def pipelines() -> dict[str, list[Any]]:
    columns = [
        feature.StringIndexer(inputCol="kind", outputCol="index"),
        feature.OneHotEncoder(inputCol="index", outputCol="hot"),
        feature.VectorAssembler(inputCols=[*NUMBERS, "hot"], outputCol="all"),
    ]
    logistic = classification.LogisticRegression(maxIter=5)
    return {
        "forest": [*columns, classification.RandomForestClassifier(featuresCol="all", numTrees=100, seed=1)],
        "linear": [*columns, feature.StandardScaler(inputCol="all", outputCol="features"), logistic],
        "text": [
            feature.Tokenizer(inputCol="text", outputCol="words"),
            feature.HashingTF(inputCol="words", outputCol="counts"),
            feature.IDF(inputCol="counts", outputCol="features"),
            logistic,
        ],
    }


def time_s(call: Callable[[], object]) -> float:
    began_s = time.perf_counter()
    call()
    return time.perf_counter() - began_s


def measure(name: str, spark: Any, cluster: HttpCluster, client: Any, rows: int) -> None:
    folder, make = Path(cluster.directory, name), partial(table, is_text=name == "text")
    folder.mkdir()
    source, ours, theirs = (folder / f"{one}.parquet" for one in ("source", "ours", "theirs"))
    pq.write_table(make(TRAINING_ROWS, 0), folder / "training.parquet")
    model = Pipeline(stages=pipelines()[name]).fit(spark.read.parquet(str(folder / "training.parquet")))
    model.save(str(folder / "model"))
    client.deploy(name, folder / "model")

    def by_spark() -> None:
        found = model.transform(spark.read.parquet(str(source))).select("prediction", "probability")
        found.write.mode("overwrite").parquet(str(theirs))

    for seed in (1, 2):  # a new input, so that nothing is stored already
        given = make(rows, seed).drop_columns("label")
        pq.write_table(given, source, row_group_size=rows // 8)
        spark_s = time_s(by_spark)
        ours_s = time_s(lambda: pq.write_table(client.infer(name, source).to_arrow(), ours))
    expected = [one["values"][1] for one in pq.read_table(theirs)["probability"].to_pylist()]
    np.testing.assert_allclose(pq.read_table(ours)["probability_1"], expected, atol=1e-12)

    (row,) = given.slice(0, 1).to_pylist()
    frame = spark.createDataFrame(given.slice(0, 1))
    one_s = min(time_s(lambda: model.transform(frame).select("probability").collect()) for _ in range(10))
    target = Target(f"http://{cluster.address('n1')}/models/{name}", cluster.pid("n1"), json.dumps(row).encode())
    target.burst(1, 2)
    requests = "; ".join(f"{target.burst(connections, 2).per_s:,.0f}" for connections in (1, 16))
    print(f"| {name} | {requests} | {1 / one_s:.0f} | {rows / ours_s:,.0f} | {rows / spark_s:,.0f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=300_000, help="a third as many for texts")
    parser.add_argument("--port", type=int, default=18260, help="the first of two")
    options = parser.parse_args()
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    settings = {"spark.ui.enabled": False, "spark.ui.showConsoleProgress": False, "spark.driver.host": "127.0.0.1"}
    builder = SparkSession.builder.master("local[*]").config(map=settings | {"spark.sql.shuffle.partitions": 2})
    with builder.getOrCreate() as spark, HttpCluster(1, options.port) as cluster:
        spark.sparkContext.setLogLevel("ERROR")
        print("| pipeline | requests/s at 1; 16 connections | Spark, calls/s | rows/s | Spark, rows/s |")
        with idunno.connect(str(cluster.directory)) as client:
            for name in pipelines():
                measure(name, spark, cluster, client, options.rows // (3 if name == "text" else 1))


if __name__ == "__main__":
    main()

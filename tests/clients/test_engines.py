# Spark, Dask, Ray and Polars score a table through a real cluster, and scikit-learn is the oracle.
from __future__ import annotations

import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pandas as pd
import pytest

pytest.importorskip("pyspark")
pytest.importorskip("ray")

import dask.dataframe as dd
import joblib
import polars as pl
from lightgbm import LGBMClassifier
from sklearn.linear_model import LinearRegression
from xgboost import XGBClassifier

import idunno
from tests.clients import engines, nodes
from tests.clients.engines import FEATURES

FRAME = engines.customers(10_000)
MESSY = FRAME.assign(plan=FRAME.plan.mask(FRAME.id % 3_000 == 7, "unknown"), spend=FRAME.spend.mask(FRAME.id == 11))
BAD = [7, 11, 3_007, 6_007, 9_007]
CHURN = engines.churn_model()
LINEAR = LinearRegression().fit(FRAME[["age", "spend"]].to_numpy(), FRAME.age * 0.5 + FRAME.spend**2)
CODE = """
import pandas as pd

def predict(frame: pd.DataFrame):
    return [{"months": int(age) * 12, "letters": list(plan * (age % 3))} for age, plan in zip(frame.age, frame.plan)]
"""
SHARE = """
import pandas as pd

def predict(frame: pd.DataFrame):
    return frame.spend / frame.age
"""
confined = pytest.mark.skipif(not engines.can_confine(), reason="it needs a network namespace: unshare and ip")


@pytest.fixture(scope="module")
def running():
    with nodes.running(3) as found:
        yield found


@pytest.fixture(scope="module")
def cluster(running, tmp_path_factory):
    folder = tmp_path_factory.mktemp("models")
    with idunno.connect(running.directory) as client:
        for name, model in {"churn": CHURN, "linear": LINEAR}.items():
            joblib.dump(model, folder / f"{name}.joblib")
            client.deploy(name, folder / f"{name}.joblib")
        (folder / "months.py").write_text(CODE)
        (folder / "months.toml").write_text("batch = true\n")
        client.deploy("months", folder / "months.py")
        yield client


def check(scored, bad=()):
    scored = scored.sort_values("id").reset_index(drop=True)
    assert list(scored) == ["id", "label", "probability_no", "probability_yes", *["error"] * bool(bad)]
    assert scored.id.tolist() == FRAME.id.tolist()
    if bad:
        assert scored.id[scored.error.notna()].tolist() == scored.id[scored.label.isna()].tolist() == bad
    good, rows = scored.drop(index=list(bad)), FRAME.drop(index=list(bad))[FEATURES]
    assert good.label.tolist() == CHURN.predict(rows).tolist()
    np.testing.assert_allclose(good.filter(like="probability").astype(float), CHURN.predict_proba(rows), atol=1e-12)


def test_polars(cluster):
    predict = cluster.predictor("churn", keep="id", on_error="column")
    frame = pl.from_pandas(MESSY)
    check(predict(frame).to_pandas(), BAD)
    assert predict(frame.clear()).schema == predict(frame[7:8]).schema == predict.schema(frame)
    lazy = frame.lazy().map_batches(predict, schema=predict.schema(frame.lazy()), streamable=True)
    for engine in ("in-memory", "streaming"):
        check(lazy.collect(engine=engine).to_pandas(), BAD)
    predict, frame = cluster.predictor("churn"), pl.from_pandas(FRAME)
    outputs = pl.struct(FEATURES).map_batches(predict, pl.Struct(predict.schema(frame)), is_elementwise=True)
    check(frame.lazy().select("id", p=outputs).unnest("p").collect().to_pandas())


@confined
def test_dask_workers(cluster):
    engines.confined(on_dask, cluster.predictor("churn", keep="id", on_error="column"))


def on_dask(predict):
    with engines.dask_workers():
        check(dd.from_pandas(MESSY, npartitions=5).map_partitions(predict).compute(), BAD)


@confined
def test_ray(cluster, tmp_path):
    engines.confined(on_ray, cluster, tmp_path)


def on_ray(cluster, tmp_path):
    with engines.ray_node() as ray:
        check(ray.data.from_pandas(FRAME).map_batches(cluster.predictor("churn", keep="id")).to_pandas())
        predict = cluster.predictor("churn", keep="id", on_error="column")
        messy = ray.data.from_pandas([MESSY[:20], MESSY[20:2_000], MESSY[2_000:]])
        for batches in ("numpy", "pandas", "pyarrow"):
            check(messy.map_batches(predict, batch_format=batches).to_pandas(), BAD)
        messy.map_batches(predict, batch_format="pyarrow").write_parquet(str(tmp_path))
        assert len({str(pl.read_parquet_schema(part)) for part in tmp_path.glob("*.parquet")}) == 1

        months = cluster.predictor("months", sample=FRAME[:20], on_error="column")
        ages = ray.data.from_items([{"age": 2, "plan": "a"}, {"age": 3, "plan": None}], override_num_blocks=1)
        found = ages.map_batches(months).take_all()
        assert [row["months"] for row in found] == [24, None]
        assert type(found[0]["months"]) is int

        vectors = FRAME[["age", "spend"]].to_numpy()
        found = ray.data.from_numpy(vectors).map_batches(cluster.predictor("linear")).to_pandas()
        np.testing.assert_allclose(found.output.astype(float), LINEAR.predict(vectors))


@pytest.fixture(scope="module")
def spark():
    if not shutil.which("java") and "JAVA_HOME" not in os.environ:
        pytest.skip("Spark needs Java")
    with engines.spark_session() as session:
        yield session


def test_spark_partitions(cluster, spark):
    predict = cluster.predictor("churn", keep="id", on_error="column")
    frame = spark.createDataFrame(MESSY).repartition(2)
    check(frame.mapInArrow(predict, predict.schema(frame)).toPandas(), BAD)
    check(frame.mapInPandas(predict, predict.schema(frame)).toPandas(), BAD)
    assert frame.where("id < 0").mapInArrow(predict, predict.schema(frame)).count() == 0


@pytest.mark.parametrize("has_arrow_udfs", [True, False])
def test_spark_udf(cluster, spark, monkeypatch, has_arrow_udfs):
    from pyspark.sql import functions as F

    if not has_arrow_udfs:
        monkeypatch.delattr(F, "arrow_udf")
    frame, churn = spark.createDataFrame(FRAME), cluster.spark_udf("churn")
    for inputs in ([], ["plan", F.col("spend"), "age"], [F.struct(*FEATURES)], [F.struct("*")]):
        check(frame.withColumn("p", churn(*inputs)).select("id", "p.*").toPandas())
    tolerant = cluster.spark_udf("churn", on_error="column")
    check(spark.createDataFrame(MESSY).withColumn("p", tolerant()).select("id", "p.*").toPandas(), BAD)
    with pytest.raises(Exception, match="churn rejects row 7 of a partition"):
        spark.createDataFrame(MESSY).select(churn()).collect()

    linear = cluster.spark_udf("linear")
    found = frame.select(linear("age", F.col("spend") + 0).alias("a"), linear(F.array("age", "spend")).alias("b"))
    assert found.dtypes == [("a", "double"), ("b", "double")]
    for _, column in found.toPandas().items():
        np.testing.assert_allclose(column, LINEAR.predict(FRAME[["age", "spend"]].to_numpy()))

    months = cluster.spark_udf("months", sample=FRAME[:20])
    found = frame.limit(50).select("age", "plan", months("age", "plan").alias("p")).collect()
    assert [tuple(row.p) for row in found] == [(row.age * 12, list(row.plan * (row.age % 3))) for row in found]


def test_a_null_does_not_change_the_other_integers_of_a_udfs_batch(cluster, spark, tmp_path):
    (tmp_path / "model.py").write_text("def predict(rows: list[dict]):\n    return [repr(row['n']) for row in rows]")
    cluster.deploy("shown", tmp_path)
    frame = spark.createDataFrame([(2**53 + 1, 0), (None, 0)], "n long, other int").coalesce(1)
    found = frame.select(cluster.spark_udf("shown", schema=str)("n", "other")).collect()
    assert [row[0] for row in found] == [str(2**53 + 1), "None"]


@pytest.fixture(scope="module")
def ways(cluster, tmp_path_factory):
    """Each way to call each model, with the library's probabilities."""
    folder, found = tmp_path_factory.mktemp("local"), {}
    rows, left = FRAME[["age", "spend"]], FRAME.spend * FRAME.age > 25
    xgb, lgb = (
        XGBClassifier(n_estimators=20).fit(rows, left),
        LGBMClassifier(n_estimators=20, verbose=-1).fit(rows, left),
    )
    xgb.save_model(folder / "xgb.ubj")
    lgb.booster_.save_model(folder / "lgb.txt")
    (folder / "code.py").write_text(SHARE)
    (folder / "code.toml").write_text("batch = true\n")
    expected = {
        "xgb.ubj": xgb.predict_proba(rows)[:, 1],
        "lgb.txt": lgb.predict_proba(rows)[:, 1],
        "code.py": (FRAME.spend / FRAME.age).to_numpy(),
    }
    for name, outputs in expected.items():
        path, options = folder / name, {"keep": "id", "schema": float if name == "code.py" else None}
        path.with_suffix(".requirements.txt").touch()
        cluster.deploy(path.stem, path)
        found[f"{name}, remote"] = cluster.predictor(path.stem, **options), outputs
        found[f"{name}, local"] = cluster.predictor(path.stem, local=True, **options), outputs
        found[f"{name}, loaded"] = idunno.load(path, **options), outputs
        path.unlink()
    assert all(
        "kernel" in found[f"{name}, {way}"][0].execution
        for name in ("xgb.ubj", "lgb.txt")
        for way in ("local", "loaded")
    )
    return found


def check_ways(ways, messy, score):
    """`score(frame, predict)` runs the engine. `messy`: a local and a remote predictor of churn."""
    for name, (predict, expected) in ways.items():
        scored = score(FRAME, predict).sort_values("id")
        assert scored.id.tolist() == FRAME.id.tolist(), name
        np.testing.assert_allclose(scored.iloc[:, -1].astype(float), expected, rtol=1e-6, err_msg=name)
    local, remote = (score(MESSY, predict).sort_values("id").reset_index(drop=True) for predict in messy)
    check(local, BAD)
    pd.testing.assert_frame_equal(local, remote, check_exact=True)


@pytest.fixture(scope="module")
def messy(cluster):
    return [cluster.predictor("churn", keep="id", on_error="column", local=local) for local in (True, False)]


def test_local_models_in_polars(ways, messy):
    def score(frame, predict):
        lazy = pl.concat([pl.from_pandas(frame[at::4]) for at in range(4)], rechunk=False).lazy()
        return (
            lazy.map_batches(predict, schema=predict.schema(lazy), streamable=True)
            .collect(engine="streaming")
            .to_pandas()
        )

    check_ways(ways, messy, score)
    model, expected = ways["lgb.txt, loaded"]
    np.testing.assert_allclose(model.predict(pl.from_pandas(FRAME))["output"], expected)


def in_dask(frame, predict):
    return dd.from_pandas(frame, npartitions=8).map_partitions(predict).compute()


def test_local_models_in_threads_of_dask(ways, messy):
    check_ways(ways, messy, in_dask)
    model, expected = ways["xgb.ubj, loaded"]
    np.testing.assert_allclose(in_dask(FRAME, model.predict).probability_1, expected)


@confined
def test_local_models_in_workers_of_dask(ways, messy):
    def run():
        with engines.dask_workers():
            check_ways(ways, messy, in_dask)

    engines.confined(run)


@confined
def test_local_models_in_ray(ways, messy):
    def run():
        def score(frame, predict):
            blocks = ray.data.from_pandas([frame[at::4] for at in range(4)])
            return blocks.map_batches(predict, batch_format="pyarrow").to_pandas()

        with engines.ray_node() as ray:
            check_ways(ways, messy, score)

    engines.confined(run)


def test_local_models_in_spark(cluster, ways, messy, spark):
    def score(frame, predict):
        data = spark.createDataFrame(frame).repartition(3)
        return data.mapInArrow(predict, predict.schema(data)).toPandas()

    check_ways(ways, messy, score)
    frame = spark.createDataFrame(FRAME)
    check(frame.withColumn("p", cluster.spark_udf("churn", local=True)()).select("id", "p.*").toPandas())

    # A worker is a fork, but of a process without OpenMP: also its second model needs no child.
    models = [ways[f"{name}, local"][0] for name in ("xgb.ubj", "lgb.txt")]
    places = spark.sparkContext.parallelize([0], 1).map(
        lambda _: [type(one._backend.host(one._plan)._model).__name__ for one in models]
    )
    assert places.collect() == [["InProcess"] * 2]


def test_partitions_outlive_the_nodes_that_serve_them(running, cluster):
    """It is the last test, since the node stays dead."""
    predict = cluster.predictor("churn", keep="id")
    predict(FRAME[:1])
    session = predict._backend.cluster._original.session
    entry = running.pid(session.place.endpoints[session._now].label)
    with ThreadPoolExecutor(4) as pool:
        parts = [pool.submit(predict, FRAME[at : at + 100]) for at in range(0, len(FRAME), 100)]
        parts[8].result()
        os.kill(entry, signal.SIGKILL)
        assert not parts[-1].done()
        check(pd.concat(part.result() for part in parts))

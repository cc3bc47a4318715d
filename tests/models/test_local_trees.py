"""Tree models in MLflow folders, of CatBoost and of Spark ML: in the cluster, and inside Spark."""

import shutil
from importlib import import_module
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import idunno
from tests.models.sparkml import pipelines

pytestmark = [
    pytest.mark.skipif(not shutil.which("java"), reason="Spark needs Java"),
    pytest.mark.usefixtures("folder"),
]

ROWS = pd.DataFrame(np.random.default_rng(0).normal(size=(3_000, 3)), columns=[*"abc"])
TARGET = ROWS.a * ROWS.b + ROWS.c
FLAVORS = {
    "xgboost": ("xgboost", "XGBRegressor"),
    "lightgbm": ("lightgbm", "LGBMRegressor"),
    "catboost": ("catboost", "CatBoostRegressor"),
    "sklearn": ("sklearn.ensemble", "RandomForestRegressor"),
}


@pytest.fixture(scope="module")
def spark():
    with pipelines.session() as session:
        yield session


def check(spark, path, rows, expected):
    """Returns how the model runs here."""
    frame = spark.createDataFrame(rows.reset_index(names="id")).repartition(2)
    with idunno.connect() as client:
        client.deploy("trees", path)
        remote, local = (client.predictor("trees", keep="id", local=local) for local in (False, True))
        for predict in (remote, local, idunno.load(path, keep="id")):
            scored = frame.mapInArrow(predict, predict.schema(frame)).toPandas().sort_values("id")
            np.testing.assert_array_equal(scored.iloc[:, -1], expected)
        assert local.execution == remote.execution
        return local.execution


@pytest.mark.parametrize("flavor", FLAVORS)
def test_an_mlflow_folder(spark, flavor):
    import mlflow

    module, name = FLAVORS[flavor]
    rows, path = ROWS.mask(ROWS > 1.5), Path("model").resolve()
    model = getattr(import_module(module), name)(n_estimators=20).fit(rows, TARGET)
    signature = mlflow.models.infer_signature(ROWS, model.predict(ROWS))
    options = {"serialization_format": "cloudpickle"} if flavor in ("sklearn", "lightgbm") else {}
    getattr(mlflow, flavor).save_model(model, str(path), signature=signature, pip_requirements=[], **options)
    (path / "requirements.txt").write_text("")  # the node's packages
    assert "tree kernel" in check(spark, path, rows, mlflow.pyfunc.load_model(str(path)).predict(rows))


def test_a_catboost_file(spark):
    from catboost import CatBoostRegressor

    model = CatBoostRegressor(20, verbose=0).fit(ROWS, TARGET)
    model.save_model("model.cbm")
    Path("model.requirements.txt").touch()
    assert "tree kernel" in check(spark, Path("model.cbm"), ROWS, model.predict(ROWS))


def test_a_forest_of_spark_ml(spark):
    from pyspark.ml import Pipeline, feature, regression

    table, path = spark.createDataFrame(ROWS.assign(label=TARGET)), Path("model").resolve()
    stages = [
        feature.VectorAssembler(inputCols=[*ROWS], outputCol="features"),
        regression.RandomForestRegressor(seed=0),
    ]
    model = Pipeline(stages=stages).fit(table)
    model.save(str(path))
    check(spark, path, ROWS, [row.prediction for row in model.transform(table).collect()])

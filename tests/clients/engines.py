# Spark, Dask and Ray on this machine alone, and a scikit-learn model, for test_engines.py and
# bench/connectors/engines.py.
from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import cloudpickle
import numpy as np
import pandas as pd
import psutil
from sklearn.compose import make_column_transformer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

from tests.clients.nodes import ROOT

FEATURES = ["age", "spend", "plan"]
EXECUTORS = {"PYTHONPATH": str(ROOT), "OMP_NUM_THREADS": "1"}
_LOOPBACK_UP = 'PATH="$PATH:/usr/sbin:/sbin" ip link set lo up && exec "$@"'
CONFINE = ["unshare", "--map-root-user", "--net", "sh", "-c", _LOOPBACK_UP, "-"]


def customers(rows):
    rng = np.random.default_rng(0)
    columns = {"age": rng.integers(18, 90, rows), "spend": rng.random(rows), "plan": rng.choice(list("abc"), rows)}
    return pd.DataFrame({"id": np.arange(rows), **columns})


def churn_model(last=None):
    frame = customers(500)
    left = np.where(frame.spend + np.random.default_rng(1).random(len(frame)) > 1, "yes", "no")
    columns = make_column_transformer((StandardScaler(), ["age", "spend"]), (OneHotEncoder(), ["plan"]))
    return make_pipeline(columns, LogisticRegression() if last is None else last).fit(frame[FEATURES], left)


def can_confine():
    return bool(shutil.which("unshare")) and subprocess.run([*CONFINE, "true"], check=False).returncode == 0


def confined(function, *args):
    """Call it in a network namespace that has only loopback. A cluster's Unix sockets reach it."""
    code = "import pickle, sys; call = pickle.load(sys.stdin.buffer); pickle.dump(call(), open(sys.argv[1], 'wb'))"
    with tempfile.NamedTemporaryFile() as result:
        command = [*CONFINE, sys.executable, "-c", code, result.name]
        call = cloudpickle.dumps(partial(function, *args))
        subprocess.run(command, input=call, cwd=ROOT, env=os.environ | EXECUTORS, check=True, timeout=600)
        return cloudpickle.load(result)


def has_only_loopback():
    return [name for name, link in psutil.net_if_stats().items() if link.isup] == ["lo"]


@contextmanager
def spark_session(cores=1):
    from pyspark.sql import SparkSession

    settings = {
        "spark.master": f"local[{cores}]",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.driver.host": "127.0.0.1",
        "spark.sql.shuffle.partitions": "2",
        "spark.sql.execution.arrow.pyspark.enabled": "true",
    }
    with patch.dict(os.environ, EXECUTORS, SPARK_LOCAL_IP="127.0.0.1", PYSPARK_PYTHON=sys.executable):
        session = SparkSession.builder.config(map=settings).getOrCreate()
        try:
            yield session
        finally:
            session.stop()


@contextmanager
def dask_workers():
    from distributed import Client, LocalCluster

    assert has_only_loopback()  # it learns its own address from the route to a public one
    quiet = {"dashboard_address": "127.0.0.1:0", "scheduler_kwargs": {"dashboard": False}}
    with LocalCluster(n_workers=2, threads_per_worker=2, host="127.0.0.1", **quiet) as cluster, Client(cluster):
        yield


@contextmanager
def ray_node(store_mib=300):
    assert has_only_loopback()  # even without usage statistics, it asks cloud metadata addresses
    settings = {"RAY_USAGE_STATS_ENABLED": "0", "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}
    with tempfile.TemporaryDirectory(prefix="ray") as folder, patch.dict(os.environ, settings, HOME=folder):
        import ray

        ray.init(
            "local",
            num_cpus=2,
            object_store_memory=store_mib * 2**20,
            include_dashboard=False,
            log_to_driver=False,
            _node_ip_address="127.0.0.1",
            _temp_dir=folder,
        )
        ray.data.DataContext.get_current().enable_progress_bars = False
        try:
            yield ray
        finally:
            ray.shutdown()

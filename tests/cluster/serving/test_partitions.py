# Pickled clients and predictors with a real node. tests/clients/test_engines.py has Spark and Ray.
from __future__ import annotations

import dataclasses
import io
import multiprocessing
import pickle
import shutil

import dask.dataframe as dd
import joblib
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from dask.tokenize import tokenize
from sklearn.linear_model import LogisticRegression

import idunno
from idunno.client import shared
from tests.cluster.harness import Cluster

pytestmark = pytest.mark.cluster

SHARE = """
import numpy as np

def predict(batch: np.ndarray):
    if (batch == 1).all(axis=1).any() or np.isnan(batch).any():
        raise ValueError("no share")  # also for Dask's dummy rows
    share = batch[:, 0] / batch.sum(axis=1)
    return {"label": (share > 0.5).astype(int), "probabilities": np.stack([1 - share, share], axis=1)}
"""
SETTINGS = 'labels = ["no", "yes"]\nbatch = true\n[[inputs]]\nname = "x"\nshape = [2]\ntype = "float64"\ncolumns = ["a", "b"]\n'
MIXING = """
import pandas as pd

def predict(frame: pd.DataFrame, *, how="not"):
    return {"not": frame.a, "rolling": frame.a.cumsum()}[how]
"""
FRAME = pd.DataFrame(np.random.default_rng(0).random((5_000, 2)), columns=["a", "b"], index=np.arange(5_000) // 2)
FRAME.insert(0, "id", [f"{row:05}" for row in range(len(FRAME))])
SHARES = (FRAME.a / (FRAME.a + FRAME.b)).to_numpy()
COLUMNS = ["id", "label", "probability_no", "probability_yes"]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as running:
        yield running
        shared.close_all()


@pytest.fixture(scope="module")
def client(cluster):
    (folder := cluster.directory / "share").mkdir()
    (folder / "model.py").write_text(SHARE)
    (folder / "model.toml").write_text(SETTINGS)
    with idunno.connect(cluster.directory) as connected:
        connected.deploy("share", folder)
        yield connected


def copy_of(value):
    return pickle.loads(pickle.dumps(value))


def test_copies_share_one_connection_and_a_job_keeps_its_index(client):
    job = client.infer("share", FRAME[:4])
    token = tokenize(client, job, ensure_deterministic=True)
    with copy_of(client) as one:
        assert one._original is copy_of(client)._original is not client._original
    assert [row.model for row in one.models()] == ["share"]
    pd.testing.assert_frame_equal(copy_of(job).to_pandas(), job.to_pandas())
    assert tokenize(one, copy_of(job)) == token


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_connects_by_itself(client):
    predict = client.predictor("share")
    expected, context = predict(FRAME[:3]), multiprocessing.get_context("fork")
    child = context.Process(target=lambda: pd.testing.assert_frame_equal(predict(FRAME[:3]), expected), daemon=True)
    child.start()
    child.join(30)
    assert child.exitcode == 0
    pd.testing.assert_frame_equal(predict(FRAME[:3]), expected)


def test_an_executor_uses_its_own_login(cluster, client, tmp_path, monkeypatch):
    address = client.members()[0].address
    token = client.new_token("user").token
    cluster.look("login", address, "--token", token, "--name", "driver")
    monkeypatch.setenv("IDUNNO_HOME", str(cluster.home))
    with idunno.connect(address) as driver:
        pickled = pickle.dumps(driver)
    assert len(pickled) < 200  # no room for a key
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path))
    with pytest.raises(idunno.Unauthenticated, match=r"has no login .* run `idunno login"):
        pickle.loads(pickled).models()

    stranger = idunno.Cluster(dataclasses.replace(client._address, cluster="another"))
    with pytest.raises(idunno.Unauthenticated, match="is another cluster"):
        stranger.models()

    shutil.rmtree(cluster.home / "logins")
    cluster.look("login", address, "--token", client.new_token("user").token, "--name", "executor")
    monkeypatch.setenv("IDUNNO_HOME", str(cluster.home))
    elsewhere = idunno.Cluster(dataclasses.replace(client._address, where=str(tmp_path / "on the driver")))
    for copy in (pickle.loads(pickled), elsewhere):
        assert copy.stat(copy.put(b"x", "by").name).owner == "executor"
    shared.close_all()  # or later copies would have this login, which cannot read their models


def test_every_partition_gets_the_same_columns_in_its_own_library(client, monkeypatch):
    monkeypatch.setattr("idunno.client.engines.scoring.BLOCK_ROWS", 2_000)
    predict = copy_of(client.predictor("share", keep="id", on_error="column"))
    messy = FRAME.assign(a=FRAME.a.mask(FRAME.id.isin(["00003", "04500"])))
    scored, good = predict(messy), messy.a.notna().to_numpy()
    assert list(scored) == [*COLUMNS, "error"]
    assert scored.id.equals(FRAME.id)
    assert np.allclose(scored.probability_yes[good], SHARES[good])
    assert scored.error.notna().tolist() == scored.label.isna().tolist() == (~good).tolist()
    assert all("no share" in reason for reason in scored.error.dropna())

    table = pa.Table.from_pandas(messy, preserve_index=False)
    for rows in (slice(0), slice(3), slice(3, 4), slice(6)):
        pd.testing.assert_frame_equal(predict(messy[rows]), scored[rows])
        assert predict(table[rows]).schema == predict(table[:0]).schema
        arrays = predict({name: messy[name].to_numpy()[rows] for name in messy})
        assert [array.dtype.kind for array in arrays.values()] == list("OiffO")
    assert list(predict(iter(table[:6].to_batches()))) == predict(table[:6]).to_batches()

    with pytest.raises(idunno.ModelFailed, match=r"share rejects row 3 of a partition: .*no share"):
        client.predictor("share")(messy)
    with pytest.raises(idunno.InvalidArgument, match="no column b"):
        predict(FRAME.drop(columns="b"))


def test_a_local_predictor_equals_the_cluster_and_runs_only_trusted_code(cluster, client, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("IDUNNO_HOME", str(home := tmp_path / "home"))
    monkeypatch.setattr(cluster, "home", home)
    address = client.members()[0].address
    cluster.look("login", address, "--token", client.new_token("user").token, "--name", "alice")
    joblib.dump(LogisticRegression().fit(FRAME[["a", "b"]], SHARES > 0.5), path := tmp_path / "linear.joblib")
    (tmp_path / "linear.requirements.txt").touch()
    messy, options = FRAME.assign(a=FRAME.a.mask(FRAME.id == "04500")), {"keep": "id", "on_error": "column"}
    with idunno.connect(address) as alice:
        alice.deploy("linear", path)
        own = alice.predictor("linear", local=True, **options)
        remote = alice.predictor("linear", **options)
        expected = remote(messy)
        assert isinstance(remote._scoring.outputs(FRAME[:2])[0]["probabilities"], np.ndarray)  # not JSON
        with pytest.raises(idunno.PermissionDenied, match="comes from alice"):
            client.predictor("linear", local=True)
        trusting = client.predictor("linear", local=True, trust="alice", **options)
        client.deploy("linear", path, keep_owner=True)
        with pytest.raises(idunno.PermissionDenied, match=r"comes from \w+@local"):  # although she owns it
            alice.predictor("linear", local=True)
        late = client.predictor("linear", local=True)
        for predict in (own, copy_of(trusting)):
            pd.testing.assert_frame_equal(predict(messy), expected)
        assert expected.error.notna().sum() == 1
        alice.undeploy("linear")
    pd.testing.assert_frame_equal(copy_of(own)(messy), expected)
    shutil.rmtree(next(tmp_path.glob("idunno-models-*")))
    with pytest.raises(idunno.Conflict, match="no longer keeps"):
        late(FRAME)


def test_dask_needs_no_meta(client):
    assert tokenize(client.predictor("share"), ensure_deterministic=True) == tokenize(client.predictor("share"))
    frame = dd.from_pandas(FRAME, npartitions=4)
    scored = frame[frame.id < "03000"].map_partitions(client.predictor("share", keep="id"))
    found = scored.compute()
    assert found.dtypes.equals(scored.dtypes)
    assert list(found) == COLUMNS
    assert np.allclose(found.probability_yes, SHARES[:3_000])


def test_open_files_and_arrow_streams_are_inputs(client, tmp_path):
    FRAME.to_csv(path := tmp_path / "rows.csv", index=False)
    with path.open() as file:
        job = client.infer("share", file, keep="id")
    with pytest.raises(idunno.InvalidArgument, match="would overwrite the input"):
        job.save(path)
    table = pa.Table.from_pandas(FRAME, preserve_index=False)
    lines = io.StringIO(FRAME[:9].to_json(orient="records", lines=True))
    for result in (job, client.infer("share", table.to_reader(7)), client.predict("share", table.to_reader(7))):
        assert np.allclose(result.to_pandas().probability_yes, SHARES)
    assert np.allclose(client.predict("share", lines).to_pandas().probability_yes, SHARES[:9])


def test_rows_that_interact_are_not_cut_and_versions_are_not_mixed(client, tmp_path):
    (code := tmp_path / "mixing.py").write_text(MIXING)
    client.deploy("mixing", code)
    frame = FRAME[:100]
    with pytest.raises(idunno.InvalidArgument, match="batch = true"):
        client.predictor("mixing", schema=float)
    whole = client.predictor("mixing", schema=float, params={"how": "rolling"}, per_partition=True)
    assert np.allclose(whole(frame).output, frame.a.cumsum(), equal_nan=True)
    predict = client.predictor("mixing", sample=frame[:3], per_partition=True)
    assert np.allclose(predict(frame).output, frame.a, equal_nan=True)

    code.write_text(f"{MIXING}\n# another version\n")
    client.deploy("mixing", code)
    with pytest.raises(idunno.Conflict, match="version 1 of mixing, which does not serve: version 2 does"):
        predict(frame)
    client.undeploy("mixing")
    with pytest.raises(idunno.Conflict, match="version 1 of mixing, which was removed"):
        predict(frame)

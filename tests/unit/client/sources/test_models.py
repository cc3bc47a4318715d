from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest

from idunno.base.errors import InvalidArgument, PermissionDenied, Unavailable
from idunno.client.sources import mlflow, mlflow_process
from idunno.client.sources.mlflow_process import failure
from idunno.client.sources.models import is_remote, resolve


@pytest.mark.parametrize("uri", ["models:/churn@champion", "runs:/1/model", "sdfs:m.onnx", "s3://bucket/m.onnx"])
def test_path_from_a_gateway_is_never_remote(uri):
    assert is_remote(uri)
    assert not is_remote(asyncio.run(resolve(None, Path(uri))).path)


@pytest.mark.parametrize("scheme", ["dbfs:/", "gs://", "mlflow-artifacts:/", "wandb:", "model:/"])
def test_unsupported_scheme_is_named(scheme):
    with pytest.raises(InvalidArgument, match=f"from {scheme} .unsupported scheme"):
        asyncio.run(resolve(None, f"{scheme}a/b"))


@pytest.mark.parametrize("uri", ["models:/churn", "models://a:secret@host/churn/1", "runs:/1", "runs:/1/../a"])
def test_malformed_uri_gets_the_valid_forms(uri):
    with pytest.raises(InvalidArgument, match="write models:/NAME@ALIAS"):
        asyncio.run(mlflow.resolve(uri, 1))


@pytest.mark.slow
def test_silent_server_ends_the_wait(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setenv("MLFLOW_TRACKING_URI", f"http://127.0.0.1:{server.getsockname()[1]}")
        with pytest.raises(Unavailable, match="has sent nothing"):
            asyncio.run(mlflow.resolve("models:/churn/1", 0.2))


def test_errors_have_no_secrets(monkeypatch):
    monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", "secret1")
    error = Exception("Bearer secret1 at https://ann:secret2@host/a?X-Amz-Signature=secret3")
    error.error_code = "UNAUTHENTICATED"
    reported = failure("models:/churn/1", error)
    assert isinstance(reported, PermissionDenied)
    assert "secret" not in str(reported)


def test_mlflow_2_has_artifacts_of_runs_but_no_logged_models():
    client = SimpleNamespace(get_run=lambda run: SimpleNamespace())
    assert mlflow_process.resolve(client, "runs:/1/model").path == "runs:/1/model"
    with pytest.raises(InvalidArgument, match="MLflow 3"):
        mlflow_process.resolve(client, "models:/m-1")

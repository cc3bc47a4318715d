"""MLflow's real client in a stand-in for a Databricks notebook, with a workspace on loopback."""

import json
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.sampled_in_ci]

NOTEBOOK = """
import asyncio, os, sys
from types import SimpleNamespace
from unittest.mock import MagicMock

from IPython import InteractiveShell

host, registry = sys.argv[1:]
context = SimpleNamespace(
    apiUrl=host, apiToken="own", sslTrustAll=False, isInNotebook=False, isInJob=False, isInCluster=False
)
sys.modules["dbruntime.databricks_repl_context"] = SimpleNamespace(get_context=lambda: context)
dbutils = InteractiveShell.instance().user_ns["dbutils"] = MagicMock()
dbutils.secrets.get = lambda scope, key: {"b-host": host, "b-token": "other", "b-workspace-id": "7"}[key]

import mlflow
from idunno.client.sources.mlflow import resolve

mlflow.set_registry_uri(registry)
print(asyncio.run(resolve("models:/main.shop.churn/3", 60)).source)
assert "DATABRICKS_TOKEN" not in os.environ
"""


class Workspace(BaseHTTPRequestHandler):
    def do_GET(self):
        is_version = "versions/" in self.path
        if is_version:
            self.server.seen.append(("unity-catalog" in self.path, self.headers["Authorization"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(
            json.dumps({"model_version": {"version": "3", "status": "READY"}} if is_version else {}).encode()
        )


@pytest.fixture
def workspace():
    with HTTPServer(("127.0.0.1", 0), Workspace) as server:
        server.seen = []
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize(
    ("registry", "seen"),
    [("databricks-uc", (True, "Bearer own")), ("databricks://a:b", (False, "Bearer other")), ("{}", (False, None))],
    ids=["Unity Catalog", "another workspace", "another server"],
)
def test_a_registry_gets_the_token_that_the_notebook_has_for_it(workspace, tmp_path, registry, seen):
    host = f"http://127.0.0.1:{workspace.server_port}"
    variables = {
        "PATH": os.environ["PATH"],
        "HOME": tmp_path,
        "DATABRICKS_RUNTIME_VERSION": "16.4",
        "DATABRICKS_AUTH_TYPE": "pat",  # so that it asks no cloud for credentials
        "MLFLOW_TRACKING_URI": "databricks",
        "MLFLOW_DISABLE_TELEMETRY": "true",
    }
    command = [sys.executable, "-c", NOTEBOOK, host, registry.format(host)]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stdout) == (0, "models:/main.shop.churn/3\n"), done.stderr
    assert workspace.seen == [seen]

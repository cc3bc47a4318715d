from __future__ import annotations

import os
import uuid
from contextlib import suppress
from types import SimpleNamespace

import pytest

from tests.connectors import other_stores, seaweed

S3_SERVERS = {"seaweed": seaweed.Seaweed, "minio": other_stores.Minio, "ceph": other_stores.Ceph}


@pytest.fixture(scope="session")
def s3_server(tmp_path_factory):
    """Shared by all tests of a process, so none may kill it."""
    name = os.environ.get("IDUNNO_TEST_S3", "seaweed")
    with S3_SERVERS[name](tmp_path_factory.mktemp(name)) as server:
        yield server


@pytest.fixture(scope="session", autouse=True)
def _s3_server_early(request):
    """Other tests run while it warms up."""
    if any("s3_server" in item.fixturenames for item in request.session.items):
        with suppress(pytest.skip.Exception):  # only its own tests are skipped
            request.getfixturevalue("s3_server")


@pytest.fixture
def s3(s3_server, monkeypatch):
    """An empty prefix: its `url`, without a slash at the end, and a `store` whose paths are below
    it. The environment leads to the server."""
    for name in filter(seaweed.is_foreign, list(os.environ)):
        monkeypatch.delenv(name)
    for name, value in seaweed.environment(s3_server.endpoint).items():
        monkeypatch.setenv(name, value)
    prefix = uuid.uuid4().hex[:12]
    return SimpleNamespace(url=f"s3://{seaweed.BUCKET}/{prefix}", prefix=prefix, store=s3_server.store(prefix=prefix))

"""One real node with real models, and a shared folder for each test."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

import idunno
from tests.cluster.datasets.lake import Lake
from tests.cluster.harness import Cluster


@pytest.fixture(scope="package")
def located(tmp_path_factory):
    root = tmp_path_factory.mktemp("lake").resolve()
    with Cluster(1) as cluster, idunno.connect(cluster.directory) as client:
        client.add_location(f"file://{root}/", write=f"file://{root}/")
        yield client, root


@pytest.fixture
def lake(located):
    client, root = located
    return Lake(client, Path(tempfile.mkdtemp(dir=root)), delete=True, max_errors="100%")

from __future__ import annotations

from pathlib import Path

import pytest

from idunno.node.directory.identity import Identity, new_node_id, write_identity
from tests.support.fake_cluster import FakeCluster
from tests.unit.cli.support import Terminal


@pytest.fixture
def idunno(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Terminal:
    return Terminal(FakeCluster(), monkeypatch, capfd)


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Of one stopped node, which `idunno` acts on by $IDUNNO_CLUSTER."""
    node = tmp_path / "my cluster" / "n1"
    node.mkdir(parents=True)
    write_identity(node, Identity(1, "ab" * 16, new_node_id()))
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("IDUNNO_CLUSTER", str(node.parent))
    return node.parent

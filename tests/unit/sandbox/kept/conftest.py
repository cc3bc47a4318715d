import os

import pytest

from tests.unit.sandbox.kept.node import Node


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)  # the syncs would take most of the time
    return Node(tmp_path)

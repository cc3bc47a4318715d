from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.containers.engine import Engine, busybox_image
from tests.links.network import Network
from tests.needs import lack_for_links


@pytest.fixture(autouse=True, scope="session")
def _real_links() -> None:
    if lack := lack_for_links():
        pytest.skip(lack)


@pytest.fixture
def network() -> Iterator[Network]:
    """Three machines for nodes, and one for a client. Nothing runs on them yet."""
    with Network("a", "b", "c", "client") as made:
        yield made


@pytest.fixture
def engine() -> Iterator[Engine]:
    """A client's Podman, in which `FROM busybox` works."""
    busybox_image()
    own = Engine(Path(tempfile.mkdtemp(prefix="idunno-engine-")))  # Podman refuses a long path
    with patch.dict(os.environ, own.variables):
        yield own
    own.remove()

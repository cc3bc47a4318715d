# Runs the first-model tutorial, and compares the output with what the page shows.
from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.cluster.harness import Cluster
from tests.models.reader import answers, follow, sections

PAGE = "getting-started/first-model.md"
pytestmark = pytest.mark.usefixtures("folder")


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """A new cluster, because the page shows version 1 of its model."""
    with Cluster(1) as cluster:
        yield cluster


def test_first_model(cluster: Cluster) -> None:
    address = cluster.json("members")[0]["http"]
    start, *steps, stop, _ = sections(PAGE)
    assert (start, stop) == ("Start a cluster", "Stop the cluster")  # the fixture does these
    for step in steps:
        follow(PAGE, step, address, check=True)
    assert len(answers()) == 150

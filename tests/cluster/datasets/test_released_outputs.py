"""Outputs of releases 0.4.0 and 0.5.0 are continued, before and after `idunno upgrade`."""

from __future__ import annotations

import pytest
from deltalake import DeltaTable

import idunno
from tests.cluster.datasets.housekeeping import copy_back, read_output
from tests.cluster.datasets.lake import Lake
from tests.cluster.harness import TOP
from tests.cluster.membership import nightly_jobs
from tests.cluster.membership.old_releases import Mixed, old_release

pytestmark = pytest.mark.cluster

UNTYPED_KEYS_COMMIT = "5eb4f59e046e353c9e367288d37c86a4d3d7a3bb"
"""Release 0.4.0, the last that read boolean and date keys as text."""
NO_DIGESTS_COMMIT = "d084fe5d0305b8439bd72b9f95eb5ee103095d04"
"""Release 0.5.0, the last whose manifests know neither digests nor compaction."""


def test_outputs_are_continued_with_the_same_types_unless_they_were_wrong(tmp_path):
    root = tmp_path.resolve() / "lake"
    root.mkdir()
    with Mixed(1, old_release(UNTYPED_KEYS_COMMIT)) as cluster:
        cluster.old_call(nightly_jobs.first_typed_night, root)
        cluster.restart("n1", TOP)
        with idunno.connect(cluster.directory) as client:
            nightly_jobs.typed_night(client, root, 1)
            client.upgrade()
            nightly_jobs.typed_night(client, root, 2)
            nulls, padded = Lake(client, root / "nulls"), Lake(client, root / "padded")
            assert [nulls.run("cells").scored for _ in range(2)] == [1, 0]
            assert ([padded.run("cells").scored for _ in range(2)], padded.table()["output"][0]) == ([1, 0], "[7]")
        assert "NULL" not in nulls.table()["output"][0]
        assert "--schema vip=bool" in nulls.info.note


def test_history_of_0_5_0_survives_the_upgrade_a_restore_and_compaction(tmp_path):
    root = tmp_path.resolve() / "lake"
    root.mkdir()
    with Mixed(1, old_release(NO_DIGESTS_COMMIT)) as cluster:
        cluster.old_call(nightly_jobs.first_history_night, root)
        cluster.restart("n1", TOP)
        with idunno.connect(cluster.directory) as client:
            nightly_jobs.history_night(client, root, 2)
            client.upgrade()
            for name in ("in", "delta"):
                DeltaTable(root / name).optimize.compact()
            for name in ("in", "parquet", "delta"):
                copy_back(root / name)
            nightly_jobs.history_night(client, root, 3)
    for one in ("parquet", "delta"):
        found = sorted((row["x"], row["model_version"]) for row in read_output(root / one, one))
        assert found == [(x, x) for x in range(1, 4)]

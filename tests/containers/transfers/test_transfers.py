"""Every body arrives whole, or visibly cut, with the gateway's timeouts scaled down."""

import pytest

from tests.cluster.forks import constants
from tests.containers.transfers.cells import matrix, pairwise
from tests.containers.transfers.clients import Scale
from tests.containers.transfers.stage import Loopback, staged

TIMEOUTS = {
    "idunno.gateway.http.config": {"SLOW_S": 8, "PAUSE_S": 8, "IDLE_S": 2.5, "LINGER_S": 0.5, "SWEEP_S": 0.2},
    "idunno.ipc.tunnels": {"CLOSING_S": 2, "CLOSING_PAUSE_S": 8},
    "idunno.gateway.inference.core.calls": {"PAUSE_S": 8, "KEEP_ALIVE_S": 1},
}
SCALE = Scale(
    download_bytes=1_500_000,
    upload_bytes=600_000,
    slow_upload_bytes=150_000,
    spanning_bytes=3_000_000,
    buffer_bytes=32 * 1024,
    slow_s=9,  # longer than every timeout
    closing_s=4,
    spanning_s=2.5,
    pause_s=2.8,  # longer than IDLE_S, and far from PAUSE_S
    patience_s=40,
)


@pytest.fixture
def stage(engine, tmp_path, monkeypatch):
    constants.set_in_gateways(TIMEOUTS, monkeypatch)
    with staged(engine, tmp_path, SCALE, Loopback()) as ready:
        yield ready


def check(stage, cells, at_once):
    faults = sorted(f"{cell}: {fault}" for cell, fault in stage.faults(cells, at_once).items())
    assert not faults, "\n".join([f"{len(faults)} of {len(cells)} cells fail:", *faults])


@pytest.mark.core
def test_a_pairwise_sample_of_transfers(stage):
    """Without the deploy of a container, which takes 5 s longer than that of an app."""
    cells = pairwise([cell for cell in matrix() if (cell.target, cell.client) != ("container", "deploy")])
    check(stage, cells, at_once=len(cells))


def test_all_transfers(stage):
    check(stage, matrix(), at_once=40)

"""Every body arrives whole, or visibly cut, with the gateway's timeouts scaled down."""

import pytest

from tests.cluster.forks import constants
from tests.containers.transfers.cells import matrix, pairwise
from tests.containers.transfers.clients import Scale
from tests.containers.transfers.stage import Loopback, staged

TIMEOUTS = {
    "idunno.gateway.http.config": {"SLOW_S": 5, "PAUSE_S": 6, "IDLE_S": 2, "LINGER_S": 0.5, "SWEEP_S": 0.2},
    "idunno.ipc.tunnels": {"CLOSING_S": 2, "CLOSING_PAUSE_S": 6},
    "idunno.gateway.inference.core.calls": {"PAUSE_S": 6, "KEEP_ALIVE_S": 1},
}
SCALE = Scale(
    download_bytes=1_500_000,
    upload_bytes=600_000,
    slow_upload_bytes=150_000,
    spanning_bytes=3_000_000,
    buffer_bytes=32 * 1024,
    slow_s=7.5,  # longer than every timeout
    closing_s=4,
    spanning_s=2.5,
    pause_s=2.3,  # longer than IDLE_S, and far from PAUSE_S
    patience_s=40,
)
AT_ONCE = 90
"""The whole sample."""


@pytest.fixture
def stage(engine, tmp_path, monkeypatch):
    constants.set_in_gateways(TIMEOUTS, monkeypatch)
    with staged(engine, tmp_path, SCALE, Loopback()) as ready:
        yield ready


def check(stage, cells):
    faults = sorted(f"{cell}: {fault}" for cell, fault in stage.faults(cells, AT_ONCE).items())
    assert not faults, "\n".join([f"{len(faults)} of {len(cells)} cells fail:", *faults])


@pytest.mark.core
def test_a_pairwise_sample_of_transfers(stage):
    check(stage, pairwise(matrix()))


def test_all_transfers(stage):
    check(stage, matrix())

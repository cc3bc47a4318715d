# Machines lost with their disks, a few worlds of each kind. `tests/simulation/losses --seeds
# 1-1000` is the long proof.
from __future__ import annotations

import pytest

from tests.simulation.losses import losses
from tests.support.seeds import cases


@pytest.mark.parametrize(
    ("nodes", "kind", "seed", "hit"),
    cases(
        [
            (7, "gone", 5, "3 gone during idle"),
            (7, "wiped", 1, "3 wiped during put"),
            (5, "away", 1, "3 away"),
            (5, "rotten", 4, "3 rotten"),
        ],
        [(5, "wiped", 4, "3 wiped")],
    ),
)
def test_after_three_losses_at_once_and_a_repair_everything_acknowledged_is_there(
    nodes: int, kind: str, seed: int, hit: str
) -> None:
    told = losses(seed, nodes=nodes, kind=kind)
    assert any(what.startswith(hit) for what in told.lost), told.lost
    assert told.dose["unsynced sectors lost"]

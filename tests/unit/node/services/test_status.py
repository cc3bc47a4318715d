# What a node tells of itself costs the same however much there is to tell of.
from __future__ import annotations

from unittest.mock import MagicMock

import pytest

from idunno.coordinator.state_machine.state.ledger import Ledger
from idunno.node.services.status import StatusService
from tests.support.fake_cluster import node_context
from tests.support.state_machine import SYSTEM, World, done


def test_status_counts_the_tasks_of_unfinished_jobs_without_a_walk_over_them(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    world.planned(8, 4)
    world.planned(4, 4, "job2")
    world.do(done("job1", 0, 4), SYSTEM)
    rest = MagicMock()  # the rest of a node, of which the tasks say nothing
    others = dict.fromkeys(("files", "scheduler", "health", "shortage", "clock_problem", "loop_late"), rest)
    seat = StatusService(node_context(cluster=rest, machine=world.machine, server=rest), rest, rest, **others)
    monkeypatch.delattr(
        Ledger, "unfinished"
    )  # 100,000 of them: 0.3 s of the loop, at each status and each follower's question
    monkeypatch.delattr(Ledger, "jobs")
    assert seat._seen(None, []).tasks == {"ready": 2, "success": 1, "failed": 0}

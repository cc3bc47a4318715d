"""Which nodes stretch their timers."""

from __future__ import annotations

import pytest

from idunno.node.members.crowding import slowdown


@pytest.mark.parametrize(("nodes", "cores", "factor"), [(10, 1, 1), (23, 2, 1), (50, 2, 3), (100, 1, 5), (100, 16, 1)])
def test_the_nodes_for_each_core_decide(nodes: int, cores: int, factor: int) -> None:
    assert slowdown("127.0.0.1:7400", [f"127.0.0.1:{7400 + at}" for at in range(nodes)], cores) == factor


def test_nodes_on_other_machines_do_not_count() -> None:
    assert slowdown("10.0.0.1:7400", [f"10.0.0.{at}:7400" for at in range(1, 101)], 1) == 1

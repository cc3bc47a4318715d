"""Whom a node without a leader asks for new members."""

from __future__ import annotations

import pytest

from idunno.base.ids import NodeId
from idunno.coordinator.api import MemberAddress
from idunno.node.members.discovery import members_to_ask


@pytest.mark.parametrize(("nodes", "each_round", "rounds"), [(1, 0, 1), (10, 9, 1), (20, 5, 4), (120, 1, 119)])
def test_a_large_cluster_asks_few_at_a_time_and_all_in_the_end(nodes: int, each_round: int, rounds: int) -> None:
    members = [MemberAddress(NodeId(f"{at:016x}"), f"n{at}", "host:1", b"", False) for at in range(nodes)]
    asked = [members_to_ask(members, members[0].node, round_) for round_ in range(rounds)]
    assert {len(some) for some in asked} == {each_round}
    assert {one.node for some in asked for one in some} == {one.node for one in members[1:]}

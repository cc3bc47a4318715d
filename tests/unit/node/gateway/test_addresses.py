"""`members` lists the HTTP addresses of other nodes."""

from unittest.mock import Mock

import pytest

from idunno.coordinator.api import Member
from idunno.node.gateway.addresses import Addresses, HttpAddresses


@pytest.mark.parametrize("first", [{}, {"id2": Addresses([])}], ids=["silent", "starting"])
async def test_a_node_is_asked_until_it_has_told_its_address(first):
    responses, asked = iter([first, {"id2": Addresses(["n2:8000"])}, {}]), []

    async def call_all(nodes, *_, **__):
        asked.append(list(nodes))
        found = next(responses)
        return found, {node: TimeoutError() for node in asked[-1] if node not in found}

    addresses = HttpAddresses(Mock(id="id1", call_all=call_all), Mock())
    member = Member("n2", "id2", "n2:7400", "active", "worker", 0, "0.8.0", 1, "")
    assert [(await addresses.add_to([member]))[0].http for _ in range(3)] == ["", "n2:8000", "n2:8000"]
    assert asked == [["id2"], ["id2"], []]

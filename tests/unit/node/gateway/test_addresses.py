"""`members` lists the HTTP addresses of other nodes."""

from functools import partial
from unittest.mock import Mock

import pytest

from idunno.base.errors import DeadlineExceeded
from idunno.coordinator.api import Member
from idunno.node.gateway.addresses import Addresses, HttpAddresses
from idunno.node.system.context import NodeContext

OTHER = Member("n2", "id2", "n2:7400", "active", "worker", 0, "0.8.0", 1, "")


@pytest.mark.parametrize("address", ["n2:8000", ""])
@pytest.mark.parametrize("state", ["silent", "starting"])
async def test_a_node_is_asked_until_it_has_told_its_address_or_that_it_has_none(state, address):
    here, there, calls = Mock(id="id1"), Mock(id="id2"), []
    theirs = HttpAddresses(there, lambda: Addresses(address.split() if theirs.is_bound else []))
    _, serve = there.server.register.call_args.args

    async def call(method, request, timeout_s):
        calls.append(state)
        if state == "silent":
            raise DeadlineExceeded("no response")
        return await serve(Mock())

    here.peers.to.return_value.call, here.call_all = call, partial(NodeContext.call_all, here)
    ours = HttpAddresses(here, Mock())
    assert [one.http for one in await ours.add_to([OTHER])] == [""]
    state, theirs.is_bound = "ready", True
    for _ in range(2):
        assert [one.http for one in await ours.add_to([OTHER])] == [address]
    assert calls.count("ready") == 1

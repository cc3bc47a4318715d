"""A gateway asks for a link to one that has not started yet."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from idunno.gateway.channels.outbound import INVITATION_INTERVAL_S
from idunno.gateway.control.messages import Invitation
from idunno.node.gateway.invitations import GatewayInvitations


@pytest.mark.parametrize(("starts_after_s", "call_s", "port"), [(0, 0, 7400), (1.2, 0, 7400), (60, 0, 0), (60, 2, 0)])
async def test_it_is_invited_soon_after_that_start_or_gives_up_in_time(starts_after_s, call_s, port):
    clock = asyncio.get_running_loop().time
    began_s = clock()

    async def call(method, request, timeout_s):
        await asyncio.sleep(min(call_s, timeout_s))
        return Invitation(is_node_port=clock() - began_s >= starts_after_s)

    node = Mock()
    node.machine.roster.resolve.return_value = SimpleNamespace(node="id", address="127.0.0.1:7400")
    node.peers.to.return_value.call = call
    invitation = await GatewayInvitations(node, Mock(), shares_port=True).fetch("n2")
    assert invitation.port == port
    assert clock() - began_s < min(starts_after_s + 1, INVITATION_INTERVAL_S)

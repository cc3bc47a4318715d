# Which keys the node gives its gateway, and as whom it serves the gateway's connections.
from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from idunno.base.errors import Unauthenticated
from idunno.coordinator.state_machine.schema import commands as c
from idunno.gateway.access.core.keys import Key
from idunno.gateway.control.messages import Connect, ValidKeys
from idunno.node.gateway.user_calls import UserCalls
from idunno.wire.calls import Actor, Role
from idunno.wire.local_user import local_actor
from tests.support.state_machine import ADMIN, N1, World, key, user


class Node:
    def __init__(self) -> None:
        self.world = World.newest()
        for name, role, at in (("shop", "user", 60), ("rita", "reader", 61)):
            added = c.AddKey(key(f"k-{name}", name, bytes([at]) * 32, requests_per_s=9), user(name, role, at))
            self.world.do(added, ADMIN)
        self.peers = []
        self.user_calls = UserCalls(N1, SimpleNamespace(machine=self.world.machine, now_ms=lambda: 0), self._serve)

    async def _serve(self, connection, identify) -> None:
        self.peers.append(identify())


def test_the_gateway_is_told_the_valid_keys_with_the_roles_of_their_users() -> None:
    node = Node()
    first = Key("k-shop", bytes([60]) * 32, "shop", "user", 9)
    assert node.user_calls.valid_keys() == ValidKeys([first, Key("k-rita", bytes([61]) * 32, "rita", "reader", 9)])
    node.world.do(c.RevokeUser("rita"), ADMIN, "r1")
    assert node.user_calls.valid_keys() == ValidKeys([first])
    node.world.do(c.RevokeToken("k-shop"), ADMIN)
    assert node.user_calls.valid_keys() == ValidKeys([])


async def test_a_connection_is_served_with_the_role_that_the_roster_gives_its_user() -> None:
    node, own = Node(), local_actor(os.getuid())
    for name in ("shop", own.name):
        await node.user_calls.serve(None, Connect(name))
    assert [peer.actor for peer in node.peers] == [Actor("shop", Role.USER), own]


@pytest.mark.parametrize("name", ["nobody", "somebody-else@local"])
async def test_an_unknown_user_is_refused(name: str) -> None:
    with pytest.raises(Unauthenticated):
        await Node().user_calls.serve(None, Connect(name))

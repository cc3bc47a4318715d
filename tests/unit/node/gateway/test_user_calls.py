# What the node does for people who ask its gateway: only a few calls, and only for those whom the
# roster has.
from __future__ import annotations

import os
from typing import Any

import pytest

from idunno.base.errors import NotFound
from idunno.coordinator.state_machine.schema import commands as c
from idunno.gateway.access.core.keys import Key
from idunno.gateway.control.messages import Call, Called, ValidKeys
from idunno.node.gateway.user_calls import UserCalls
from idunno.scheduler.api.calls import LOAD, LoadModel, ModelInfo
from idunno.wire.calls import Actor, Method, Role
from idunno.wire.codec import decode, encode
from idunno.wire.local_user import local_actor
from tests.support.state_machine import ADMIN, World, key, user

INFO = ModelInfo("digits", 1, "undeployed", [], 0, 1.0, "onnx")


class Here:
    """The handlers of this node."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, Any, Actor | None]] = []

    async def call(
        self, method: Method[Any, Any], request: Any, *, timeout_s: float, body: bytes = b"", actor: Actor | None = None
    ) -> Any:
        self.asked.append((method.name, request, actor))
        if request.model != "digits":
            raise NotFound("no such model")
        return INFO


class Node:
    def __init__(self) -> None:
        self.world, self.here = World.newest(), Here()
        for name, role, at in (("shop", "user", 60), ("rita", "reader", 61)):
            added = c.AddKey(key(f"k-{name}", name, bytes([at]) * 32, requests_per_s=9), user(name, role, at))
            self.world.do(added, ADMIN)
        self.people = UserCalls(self.here, lambda: self.world.machine.roster, None)  # type: ignore[arg-type]

    async def ask(self, name: str, role: str = "admin", method: str = LOAD.name, model: str = "digits") -> Called:
        return await self.people.carry_out(Call(7, method, encode(LoadModel(model, True, "r")), name, role, 5.0))


def test_the_gateway_is_told_the_valid_keys_with_the_roles_of_their_users() -> None:
    node = Node()
    first = Key("k-shop", bytes([60]) * 32, "shop", "user", 9)
    assert node.people.valid_keys() == ValidKeys([first, Key("k-rita", bytes([61]) * 32, "rita", "reader", 9)])
    node.world.do(c.RevokeUser("rita"), ADMIN, "r1")
    assert node.people.valid_keys() == ValidKeys([first])
    node.world.do(c.RevokeToken("k-shop"), ADMIN)
    assert node.people.valid_keys() == ValidKeys([])


async def test_a_call_is_carried_out_as_that_person_with_the_role_that_the_roster_has() -> None:
    node = Node()
    called = await node.ask("shop", "admin")  # whatever the gateway says
    assert (called.id, called.code, decode(called.answer, ModelInfo)) == (7, "", INFO)
    own = local_actor(os.getuid())
    await node.ask(own.name)
    assert [actor for _, _, actor in node.here.asked] == [Actor("shop", Role.USER), own]


@pytest.mark.parametrize(
    ("asked", "code"),
    [
        ({"name": "nobody"}, "unauthenticated"),
        ({"name": "somebody-else@local"}, "unauthenticated"),
        ({"name": "shop", "method": "node.remove"}, "permission-denied"),
        ({"name": "shop", "model": "none"}, "not-found"),
    ],
)
async def test_all_else_is_refused(asked: dict[str, str], code: str) -> None:
    assert (await Node().ask(**asked)).code == code

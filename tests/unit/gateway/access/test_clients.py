# Routes reach the cluster with the Python client, as the user who asks.
from __future__ import annotations

import socket
from types import SimpleNamespace

import pytest

from idunno.base.errors import InvalidArgument, PermissionDenied, Unauthenticated
from idunno.features.schedules.api import SCHEDULES, ScheduleList
from idunno.gateway.access.clients import UserClients, folder_of
from idunno.node.gateway.user_calls import UserCalls
from idunno.scheduler.api.applications import REMOVE_APPLICATION
from idunno.wire.calls import Actor, Empty, Role
from idunno.wire.rpc import Server, connect_socket
from tests.support.state_machine import N1, SYSTEM, World, c, user


@pytest.mark.real_time
async def test_the_node_serves_a_connection_with_the_role_that_its_roster_gives_the_user() -> None:
    world, server, heard = World.newest(), Server(lambda fingerprint: None, name="n1"), []
    world.do(c.AddUser(user("ada"), "t-user"), SYSTEM)
    calls = UserCalls(N1, SimpleNamespace(machine=world.machine, now_ms=lambda: 0), server.serve_socket)

    async def remove(call):
        heard.append((call.actor.name, call.actor.role.value, call.peer.local))
        return Empty()

    async def connect(user, timeout_s):
        here, there = socket.socketpair()
        await calls.serve(there, user)
        return await connect_socket(here, "this node", timeout_s)

    async def no_schedules(call):
        return ScheduleList([])

    server.register(REMOVE_APPLICATION, remove)
    server.register(SCHEDULES, no_schedules)
    user_calls = UserClients(None, connect)
    async with user_calls.cluster_of(Actor("ada", Role.ADMIN)) as cluster:
        await cluster.remove_application("digits")
    with pytest.raises(PermissionDenied):
        async with user_calls.as_reader() as cluster:
            await cluster.remove_application("digits")
    with pytest.raises(Unauthenticated, match="eve has no access"):
        async with user_calls.cluster_of(Actor("eve", Role.ADMIN)):
            pass
    assert heard == [("ada", "user", False)]
    await server.close(0)


@pytest.mark.parametrize("name", ["../x.onnx", "/x.onnx", "a/../../x", ""])
@pytest.mark.real_time
async def test_an_uploaded_name_stays_in_its_folder(name: str) -> None:
    with pytest.raises(InvalidArgument, match="name"):
        async with folder_of({name: b"x"}):
            pass

"""A state machine whose nodes report on containers, and a deploy of one."""

from __future__ import annotations

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.names import model_directory
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.hosted.needs import ContainerSupport, Needs, Resources
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ADMIN, N1, N2, N3, World, block, token, user

FOR_ADMINS, FOR_ALL = ContainerSupport("admins", "amd64"), ContainerSupport("all", "amd64")
ADA = Actor("ada", Role.ADMIN)


def world_with(*reports: ContainerSupport) -> World:
    world = World.newest()
    for number, (node, report) in enumerate(zip((N1, N2, N3), reports, strict=False), 1):
        update = c.UpdateNode(node, f"127.0.0.1:740{number}", 1, 1, "", "", Resources(containers=report))
        world.do(update, Actor(node, Role.NODE))
    world.do(c.AddToken(token("t-admin", "admin")), ADMIN)
    world.do(c.AddUser(user("ada", "admin", 51), "t-admin"), Actor(N1, Role.NODE))
    world.do(c.AddUser(user("alice"), "t-user"), Actor(N1, Role.NODE))
    return world


def deploy(world: World, actor: Actor, **more) -> None:
    name = model_directory("app") + f"deploy{len(world.log)}/entry"
    file = ModelFile("entry", name, world.put(name, "x", actor), 10, (block("x"),))
    world.do(c.Deploy("app", "web", (file,), 0, 0, 1000, 0, 0, (), needs=Needs(container="amd64"), **more), actor)

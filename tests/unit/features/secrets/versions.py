"""Versions with secrets and ports in a state machine."""

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.hosted.access import Access
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ALICE, N1, SYSTEM, block

ROOT = Actor("root@local", Role.ADMIN)
TOKEN, FILE, PORT = Access(("TOKEN",)), Access(env_file=("A",)), Access(ports=(5432,))
MODEL = (("model", "m"),)


def deploy(world, access=TOKEN, actor=ALICE, stored_by=None, folder=".idunno/models/m", ready=True, **more):
    name = f"{folder}/{len(world.log)}/model.py"
    files = (ModelFile("model.py", name, world.put(name, "x", stored_by or actor), 10, (block("x"),)),)
    more.setdefault("sealed_env", b"file" * len(access.env_file))
    version = world.do(c.Deploy("m", "python", files, 0, 0, 1_000, 0, 0, (N1,), access=access, **more), actor).version
    if ready:
        world.do(c.ReportWorker("m", version, N1), SYSTEM)
    return version


def set_up(world, version):
    world.do(c.Assign("m", version, N1, ""), SYSTEM)
    return world.do(c.ReportWorker("m", version, N1), SYSTEM).state


def given(world, version):
    return [one.sealed for one in world.machine.secrets.of_version(world.machine.registry.version("m", version))]

"""The volume of the model m, in a state machine."""

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.names import volume_directory
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.hosted.replication import SINGLE
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import (
    N1,
    N2,
    SYSTEM,
    block,
)

KEEP = v.KeepFiles("m", 1, "process", "home")


def deploy(world, runtime="web", replication=SINGLE, workers=0, on=(N1,), ready=None, **more):
    name = f".idunno/models/m/{len(world.log)}/app.py"
    files = (ModelFile("app.py", name, world.put(name, "x"), 10, (block("x"),)),)
    version = world.do(
        c.Deploy("m", runtime, files, workers, 0, 1_000, 0, 0, on, replication=replication, **more)
    ).version
    for node in on if ready is None else ready:
        world.do(c.ReportWorker("m", version, node), SYSTEM)


def node(which):
    return Actor(which, Role.NODE)


def volume(world):
    return world.machine.volumes.get("m")


def now(world):
    return "m", volume(world).id, volume(world).epoch


def by_holder(world, kind, *fields, **named):
    return world.do(kind(*now(world), *fields, **named), Actor(volume(world).holder, Role.NODE))


def stored_copy(world, *shared, **more):
    number = volume(world).next_copy
    name = f"{volume_directory('m', volume(world).id)}{number}"
    world.put(name, f"copy {number}", SYSTEM)
    return v.VolumeCopy(number, world.now_ms, 10, (name, *shared), **more)


def copy(world, *shared, **more):
    by_holder(world, v.RecordCopy, made := stored_copy(world, *shared, **more))
    return made.files[0]


def begin_move(world, to=N2):
    world.do(v.MoveVolume(*now(world), to))
    world.do(v.AnswerMove(*now(world), to), SYSTEM)


def fail(world, which):
    world.do(c.SetPresence(which, "failed", world.machine.roster.node(which).boot, "silent"), SYSTEM)

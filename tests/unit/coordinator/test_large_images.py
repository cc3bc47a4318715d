"""The deploy of the largest image fits into the log, and its record into a response."""

from __future__ import annotations

import msgspec
import pytest

from idunno.base.errors import Conflict
from idunno.consensus.core.messages import PAYLOAD_BYTES_MAX
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.names import private_directory
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX, Block, ModelFile
from idunno.coordinator.state_machine.state.registry_checks import checked_files, logged_files
from idunno.models.hosted.needs import Needs
from idunno.models.images.config import IMAGE_BYTES_MAX, LARGE_IMAGES_SINCE
from idunno.scheduler.handlers.models import FILES_BYTES_MAX
from tests.support.samples.container_worlds import ADA, FOR_ADMINS, world_with
from tests.support.state_machine import World, machine_from, snapshot_of


def stored_layer(world: World, number: int, size: int) -> ModelFile:
    name, put = f"{private_directory('app')}deploy/{number}", f"put-{number}"
    blocks = tuple(Block(f"{number:032}{at:032}", BLOCK_BYTES_MAX) for at in range(size // BLOCK_BYTES_MAX))
    size = len(blocks) * BLOCK_BYTES_MAX
    world.do(c.BeginPut(put, name), ADA)
    return ModelFile(str(number), name, world.do(c.CommitPut(put, name, size, blocks), ADA).version, size, blocks)


def test_a_version_gets_the_blocks_that_its_command_leaves_out() -> None:
    world = world_with(FOR_ADMINS)
    files = tuple(stored_layer(world, number, IMAGE_BYTES_MAX // 2) for number in range(2))
    logged = logged_files(files)
    world.do(c.Deploy("app", "web", logged, 0, 0, 1000, 0, 0, (), needs=Needs(container="amd64")), ADA)
    assert max(map(len, world.log)) < PAYLOAD_BYTES_MAX < len(msgspec.msgpack.encode(files)) < FILES_BYTES_MAX
    assert machine_from(snapshot_of(world.machine)).registry.get("app").files == files


def test_an_earlier_machine_version_refuses_a_file_without_its_blocks() -> None:
    world = world_with(FOR_ADMINS)
    file = msgspec.structs.replace(stored_layer(world, 0, BLOCK_BYTES_MAX), blocks=())
    command = c.Deploy("app", "web", (file,), 0, 0, 1000, 0, 0, ())
    with pytest.raises(Conflict, match="does not hold the blocks"):
        checked_files(command, world.machine.namespace, LARGE_IMAGES_SINCE - 1)

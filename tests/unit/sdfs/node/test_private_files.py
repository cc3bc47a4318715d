"""Who can read and reuse a private file, and when it goes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from idunno.base.errors import NotFound, NotReady, PermissionDenied
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION, ModelFile
from idunno.coordinator.state_machine.schema.team_commands import Share, Transfer
from idunno.sdfs.client.file_client import appending_to, source_of
from idunno.sdfs.core.api import BEGIN, COMMIT, REUSE, Begin, Commit, Reuse
from idunno.sdfs.core.block_id import block_id
from idunno.wire.calls import Actor, Peer
from tests.support.state_machine import ADMIN, ALICE, BOB, READER, SYSTEM
from tests.unit.sdfs.world import World, content_of, read

pytestmark = pytest.mark.virtual_time

CONTENT = content_of(50_000)
LAYER = ".idunno/models/app/private/r1/digest"
SECOND = ".idunno/models/other/private/r2/digest"
APP = (("model", "app"),)


@asynccontextmanager
async def uploaded(content: bytes = CONTENT) -> AsyncIterator[World]:
    async with World(2) as world:
        world.apply(c.RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
        await world.put(content, LAYER, system=True)
        yield world
        assert world.machine.references == world.machine.recount()


def deploy(world: World, model: str, name: str, actor: Actor = ALICE) -> None:
    stored = world.machine.namespace.latest(name)
    files = (ModelFile("layer", name, stored.version, stored.size, stored.blocks),)
    world.apply(c.Deploy(model, "web", files, 0, 0, 1_000, 0, 0, ()), actor)


async def reuse(world: World, name: str, actor: Actor = ALICE) -> list[int]:
    reused = await world.caller(world.node(1).id, Peer(actor)).call(REUSE, Reuse([name]), timeout_s=5)
    return [file.version for file in reused.files]


async def readers(world: World) -> set[Actor]:
    """Who can read LAYER. Its name, its blocks and a listing must agree."""
    found, blocks = set(), world.machine.namespace.latest(LAYER).blocks
    for actor in (ALICE, BOB, READER, ADMIN):
        client = world.client(actor)
        is_listed = bool((await client.ls_page(LAYER)).files)
        for reading in (read(client, LAYER), client.fetch(blocks, appending_to(bytearray()), what="a layer")):
            if is_listed:
                await reading
                found.add(actor)
            else:
                with pytest.raises(PermissionDenied):
                    await reading
    return found


@pytest.mark.parametrize("size", [500, 50_000])
async def test_the_right_to_read_follows_shares_and_transfers(size: int) -> None:
    async with uploaded(content_of(size)) as world:
        deploy(world, "app", LAYER)
        assert await readers(world) == {ALICE, ADMIN}
        world.apply(Share(APP, "alice", "bob"), ALICE)
        assert await readers(world) == {ALICE, BOB, ADMIN}
        world.apply(Share(APP, "alice", "bob", remove=True), ALICE)
        assert await readers(world) == {ALICE, ADMIN}
        world.apply(Transfer(APP, "alice", "bob"), ALICE)
        assert await read(world.client(BOB), LAYER) == content_of(size)


async def test_who_takes_a_name_during_an_upload_gets_nothing_of_it() -> None:
    async with uploaded() as world:
        await world.client(BOB).put(source_of(b"x"), "bobs")
        deploy(world, "app", "bobs", BOB)
        assert await readers(world) == {ALICE, ADMIN}


async def test_names_of_files_and_blocks_give_no_access() -> None:
    async with uploaded() as world:
        deploy(world, "app", LAYER)
        assert await reuse(world, SECOND, BOB) == []
        with pytest.raises(NotFound):
            world.apply(c.LinkFile(SECOND, LAYER), BOB)
        with pytest.raises(PermissionDenied):
            deploy(world, "other", LAYER, BOB)
        with pytest.raises(PermissionDenied):
            world.apply(c.SubmitJob("job1", "app", LAYER, 1, "lines"), BOB)
        blocks, bob = (await world.client().stat(LAYER)).blocks, world.caller(world.node(1).id, Peer(BOB))
        await bob.call(BEGIN, Begin("p9", "copy"), timeout_s=5)
        with pytest.raises(NotReady, match="0 copies"):
            await bob.call(COMMIT, Commit("p9", "copy", len(CONTENT), blocks), timeout_s=5)


async def test_a_co_owner_cannot_plant_a_layer() -> None:
    async with uploaded() as world:
        deploy(world, "app", LAYER)
        world.apply(Share(APP, "alice", "bob"), ALICE)
        planted = LAYER.replace("r1", "r9")
        await world.client(BOB).put(source_of(content_of(50_000, 1)), planted, system=True)
        assert await reuse(world, SECOND) == [1]
        assert await world.get(SECOND) == CONTENT
        with pytest.raises(PermissionDenied, match="another deploy"):
            deploy(world, "app", planted, ADMIN)


async def test_a_reused_layer_outlives_its_source_and_goes_with_its_last_version() -> None:
    async with uploaded() as world:
        deploy(world, "app", LAYER)
        assert await reuse(world, SECOND) == await reuse(world, SECOND) == [1]
        world.apply(c.Undeploy("app"), ALICE)
        deploy(world, "other", SECOND)
        assert await world.get(SECOND) == CONTENT
        world.apply(c.Undeploy("other"), ALICE)
        assert block_id(CONTENT) not in world.machine.references


async def test_an_interrupted_upload_is_reused_and_collected() -> None:
    async with uploaded() as world:
        assert await reuse(world, SECOND) == [1]
        for name in (LAYER, SECOND):
            world.apply(c.RemoveOrphan(name, 1), SYSTEM)
        assert block_id(CONTENT) not in world.machine.references


async def test_a_layer_whose_blocks_are_lost_is_not_reused() -> None:
    async with World(6) as world:
        world.apply(c.RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
        await world.put(CONTENT, LAYER, system=True)
        holders = world.durable(block_id(CONTENT))
        for node in holders:
            world.set_presence(node.id, "failed")
        assert await reuse(world, SECOND) == []


@pytest.mark.parametrize("size", [500, 50_000])
async def test_a_removed_layer_stays_private_until_its_blocks_are_swept(size: int) -> None:
    async with uploaded(content_of(size)) as world:
        blocks = world.machine.namespace.latest(LAYER).blocks
        deploy(world, "app", LAYER)
        world.apply(c.Undeploy("app"), ALICE)
        for actor in (BOB, READER):
            with pytest.raises(PermissionDenied):
                await world.client(actor).fetch(blocks, appending_to(bytearray()), what="a layer")

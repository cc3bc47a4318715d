"""A restore outlasts the lease of a removed holder."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.coordinator.refounding import Founding, refound
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.names import volume_directory
from idunno.features.volumes import api
from idunno.features.volumes.service import handlers, moves
from idunno.models.hosted.access import NO_ACCESS
from idunno.models.hosted.volumes import LEASE_S
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ALICE, N1, SYSTEM, World, node
from tests.unit.features.config.support import change, team
from tests.unit.features.secrets.versions import deploy


@pytest.mark.virtual_time
async def test_a_restore_waits_for_the_lease_and_its_retry_changes_nothing(monkeypatch):
    world = team(World.newest())
    world.do(change(volumes=("data",)))
    deploy(world, NO_ACCESS)
    volume, holder = world.machine.volumes.get("m"), Actor(N1, Role.NODE)
    world.put(name := volume_directory("m", volume.id) + "1", "copy", SYSTEM)
    world.do(v.OpenVolume("m", volume.id, 1), holder)
    world.do(v.RecordCopy("m", volume.id, 1, v.VolumeCopy(1, 0, 10, (name,))), holder)
    refound(world.machine, Founding("new", bytes(32), (node(9),), ()), world.now_ms, jobs_go_on=False)
    world.log.append(b"")

    context = Mock(machine=world.machine, now_ms=lambda: 60_000)
    context.cluster.read = AsyncMock(return_value=world.machine)
    context.cluster.propose = AsyncMock(
        side_effect=lambda command, actor, request, **_: world.do(command, actor, request)
    )
    monkeypatch.setattr(handlers, "left_s", lambda call: 100.0)
    monkeypatch.setattr(moves, "left_s", lambda call: 100.0)
    service = handlers.VolumeService(context, AsyncMock(), Mock(is_retry=lambda call: False))
    call = Mock(request=api.Restore("m", "r1"), actor=ALICE)

    restoring = asyncio.create_task(service._restore(call))
    await asyncio.sleep(LEASE_S + 1)
    assert world.machine.volumes.get("m").holder == N1
    assert (await restoring).age_s == (await service._restore(call)).age_s == 60
    assert (world.machine.volumes.get("m").holder, world.machine.volumes.get("m").epoch) == (None, 2)

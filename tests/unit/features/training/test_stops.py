"""A training whose model was stopped meanwhile waits with its deploy."""

from unittest.mock import AsyncMock, Mock

import pytest

from idunno.coordinator.state_machine.schema import commands as c
from idunno.features.training.service.records import Training
from idunno.features.training.service.trainer import Trainer
from idunno.models.hosted.access import NO_ACCESS
from idunno.scheduler.api.calls import FileVersion
from tests.support.state_machine import N1, World
from tests.unit.features.config.support import team
from tests.unit.features.secrets.versions import deploy


@pytest.mark.virtual_time
async def test_it_uses_no_attempt_until_the_start():
    world = team(World.newest())
    deploy(world, NO_ACCESS)
    made = [FileVersion("model.py", "made", 1)]
    training = Training(
        training="t", model="m", owner="alice", script="", files=[], limit_s=0, submitted_ms=0, made=made
    )
    node = Mock(id=N1, machine=world.machine, now_ms=lambda: world.now_ms)
    records = Mock(all=AsyncMock(return_value=[training]))
    trainer = Trainer(node, records, Mock(), prefix="", eligible=lambda: [N1], takes=bool)
    trainer._take = AsyncMock()
    for stopped in (True, False):
        world.do(c.SetStopped("m", stopped))
        await trainer._take_one()
        assert trainer._take.called != stopped

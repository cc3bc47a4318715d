"""A worker that lacks a training's Python leaves it to the others."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.features.training.service.records import Training
from idunno.features.training.service.trainer import Trainer
from idunno.features.training.service.turns import GRACE_MS
from tests.support.state_machine import N1, N2, World
from tests.unit.features.config.support import team


@pytest.mark.virtual_time
@pytest.mark.parametrize(("lacking", "waits"), [([N1], True), ([N1, N2], False), ([N2], False)])
async def test_it_waits_long_only_for_one_that_has_not_tried(lacking, waits):
    world = team(World.newest())
    training = Training(
        training="t", model="m", owner="alice", script="", files=[], limit_s=0, submitted_ms=0, lacks_python=lacking
    )
    node = Mock(id=N1, machine=world.machine, now_ms=lambda: world.now_ms)
    records = Mock(all=AsyncMock(return_value=[training]))
    trainer = Trainer(node, records, Mock(), prefix="", eligible=lambda: [N1, N2], takes=bool)
    trainer._take = AsyncMock()
    taking = asyncio.create_task(trainer._take_one())
    await asyncio.wait([taking], timeout=GRACE_MS / 1000 - 1)
    assert trainer._take.called != waits
    await taking
    assert trainer._take.called  # the other one may refuse the owner's code

"""A worker that lacks a training's Python leaves it to the others."""

from unittest.mock import AsyncMock, Mock

import pytest

from idunno.features.training.service.records import Training
from idunno.features.training.service.trainer import Trainer
from idunno.features.training.service.turns import GRACE_MS
from tests.support.state_machine import N1, N2, World
from tests.unit.features.config.support import team

USUAL = {"model": "m", "owner": "alice", "script": "", "files": [], "limit_s": 0, "submitted_ms": 0}


@pytest.mark.virtual_time
@pytest.mark.parametrize(("lacking", "meanwhile"), [([N1], "later"), ([N1, N2], "first"), ([N2], "first")])
async def test_it_takes_later_ones_while_a_worker_that_has_not_tried_is_free(lacking, meanwhile):
    world = team(World.newest())
    trainings = [Training(training="first", lacks_python=lacking, **USUAL), Training(training="later", **USUAL)]
    node, records = Mock(id=N1, machine=world.machine), Mock(all=AsyncMock(return_value=trainings))
    trainer = Trainer(node, records, Mock(), prefix="", eligible=lambda: [N1, N2], takes=bool)
    trainer._take = AsyncMock()
    for waited_ms in (0, GRACE_MS - 1, GRACE_MS):  # the other worker may refuse the owner's code
        node.now_ms.return_value = world.now_ms + waited_ms
        await trainer._take_one()
    assert [call.args[0].training for call in trainer._take.call_args_list] == [meanwhile, meanwhile, "first"]

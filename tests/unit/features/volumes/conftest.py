"""A state machine with an open volume."""

import pytest

from idunno.coordinator.state_machine.schema import volumes as v
from idunno.models.hosted.access import NO_ACCESS
from tests.support.state_machine import (
    World,
    machine_from,
    snapshot_of,
)
from tests.unit.features.config.support import change, team
from tests.unit.features.secrets.versions import deploy
from tests.unit.features.volumes.support import by_holder


@pytest.fixture
def world():
    world = team(World.newest())
    world.do(change(volumes=("data",)))
    deploy(world, NO_ACCESS)
    by_holder(world, v.OpenVolume)
    yield world
    restored = machine_from(snapshot_of(world.machine))
    assert restored.digest() == world.machine.digest()
    assert restored.references == world.machine.references

"""What the requests for an app meet while the holder of its volume is away."""

from idunno.coordinator.state_machine.schema import volumes as v
from idunno.node.gateway.routes import GatewayRoutes
from idunno.worker.hosting.channels import ProcessChannels
from tests.support.state_machine import N1, N2
from tests.unit.features.volumes.support import by_holder, copy, fail, node, now


async def route(world):
    routes = GatewayRoutes(world.machine, ProcessChannels(), None, lambda model: None)
    found = routes.of("m")
    await routes.stop()
    return found


async def test_they_wait_for_the_secondary(world):
    by_holder(world, v.AddSecondary, 0, N2)
    fail(world, N1)
    found = await route(world)
    assert (found.fits_nowhere, found.volume_holder) == (False, "n1")
    world.do(v.PromoteSecondary(*now(world), 0), node(N2))
    found = await route(world)
    assert (found.fits_nowhere, found.volume_holder) == (False, "n2")


async def test_without_one_they_are_told_the_way_out_and_its_cost(world):
    copy(world)
    fail(world, N1)
    found = await route(world)
    assert found.fits_nowhere
    assert all(part in found.reason for part in ("idunno remove n1", "idunno volume restore", "copy 1", "old)"))

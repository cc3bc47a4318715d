"""The start of the gateway's real process."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from idunno.ipc.packets import pair
from idunno.ipc.spawn import spawn_gateway
from tests.support import loops


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@pytest.mark.sampled
def test_a_gateway_frees_its_start_slot_while_it_runs(loop):
    released = asyncio.Event()

    class Slots:
        @asynccontextmanager
        async def slot(self):
            yield
            released.set()

    async def start():
        here, there = pair()
        with here:
            gateway = await spawn_gateway(Slots(), there)
            assert not released.is_set()
            await released.wait()
            await gateway.kill()
            return await gateway.ended()

    assert "signal 9" in loops.run(start(), loop, timeout_s=30)

"""A process that dies with unread packets resets its channel. uvloop reports that only once."""

from idunno.ipc.inference import BatchResponse, encode
from tests.support import loops
from tests.support.worker import until
from tests.unit.gateway.fake_replicas import Process, world


def test_a_death_is_seen_behind_the_last_packets_of_the_process():
    async def crash():
        async with world() as w:
            dying, request = Process(w), w.submit()
            await until(lambda: w.dispatcher.load("m").batches == 1)
            dying.packets.send(encode(BatchResponse(0, [], 0.0, died="exit status 1")))
            dying.die()
            await w.asked()  # without a process here, the gateway asks its node
            return request.failed_attempts, w.dispatcher._pools["m", 1].channels

    assert loops.run(crash(), "uvloop", timeout_s=10) == (0, {})

"""A container gets a card only after the earlier ones have left it."""

import asyncio
import os

import pytest

from idunno.models.hosted.devices import Cards, Device, Gpu
from idunno.sandbox.cards import hold
from idunno.sandbox.cards.hold import CardHold

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def hold_of(tmp_path, monkeypatch):
    monkeypatch.setattr(hold, "POLL_S", 1.0)

    def hold_of(*numbers, is_shared=False):
        gpus = tuple(Gpu(Device(f"cuda:GPU-{number}", "Card", "cuda", 1)) for number in numbers)
        return CardHold(str(tmp_path), Cards(gpus, is_shared))

    return hold_of


async def test_an_enclosure_that_outlasts_its_runner_delays_the_close_and_the_next_start(hold_of):
    first, second, other = hold_of(1), hold_of(0, 1), hold_of(0)
    await first.take()
    of_enclosure = list(map(os.dup, first.descriptors))
    closing, taking = asyncio.create_task(first.close()), asyncio.create_task(second.take())
    done, _ = await asyncio.wait([closing, taking], timeout=hold.RELEASE_S / 2)
    assert not done
    await other.take()  # the waiting one holds none of its cards
    await other.close()
    for descriptor in of_enclosure:
        os.close(descriptor)
    await asyncio.wait_for(asyncio.gather(closing, taking), 2 * hold.POLL_S)
    await second.close()


async def test_shares_run_together_and_a_whole_card_waits_for_them_until_a_deadline(hold_of):
    holds = [hold_of(0, is_shared=True), hold_of(0, is_shared=True), hold_of(0)]
    await holds[0].take()
    await holds[1].take()
    with pytest.raises(OSError, match="an earlier container on cuda:GPU-0 has not ended within 60 s"):
        await holds[2].take()
    for one in holds:
        await one.close()

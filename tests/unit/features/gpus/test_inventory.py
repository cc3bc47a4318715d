"""The repeated discovery of a node's GPUs."""

import asyncio
from unittest.mock import Mock

import pytest

from idunno.features.gpus.core.settings import Discovered
from idunno.features.gpus.service import inventory
from idunno.models.hosted.devices import CUDA, Device, Gpu

NO_DRIVER = Discovered(problems=("no driver",))


def gpu(number, problem=""):
    return Gpu(Device(f"cuda:{number}", f"card {number}", CUDA, 10**9), problem=problem)


@pytest.fixture(autouse=True)
def _without_threads(monkeypatch):
    async def in_thread(work):
        return work()

    monkeypatch.setattr(inventory, "in_thread", in_thread)


async def offers(first, *later):
    discover, offered = Mock(side_effect=later), []
    await inventory.GpuInventory(first, discover, offered.append).complete()
    assert discover.call_count == len(later)
    return offered


async def test_late_gpus_are_offered_and_none_is_taken_away():
    first_only, second_only = Discovered((gpu(0), gpu(1, "missing"))), Discovered((gpu(0, "lost"), gpu(1)))
    assert await offers(NO_DRIVER, NO_DRIVER, first_only, NO_DRIVER, second_only) == [(gpu(0),), (gpu(0), gpu(1))]


@pytest.mark.parametrize("found", [Discovered(), Discovered((gpu(0),)), Discovered(problems=("hung",), has_hung=True)])
async def test_a_complete_or_hung_discovery_is_not_repeated(found):
    assert await offers(found) == []


async def test_a_lasting_problem_is_logged_once_and_looked_for_ever_less_often(caplog):
    began_s = asyncio.get_running_loop().time()
    await offers(NO_DRIVER, *[NO_DRIVER] * 12, Discovered((gpu(0),)))
    assert asyncio.get_running_loop().time() - began_s > 4 * 13 * inventory.PAUSE_MIN_S
    assert [one.levelname for one in caplog.records].count("WARNING") == 1

"""A process that nobody waits for starts when a core is idle."""

import asyncio
import os

import pytest

from idunno.node.system.idle_cores import SAMPLE_S, WAIT_S, IdleCores

pytestmark = pytest.mark.virtual_time


class Machine:
    """/proc/stat of four cores. The nodes may use the first two, and the others are always idle."""

    def __init__(self, monkeypatch, busy_cores):
        monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1})
        self.busy_cores, self._busy, self._at_s = busy_cores, 0.0, now_s()

    def read_text(self):
        self._busy += 100 * (now_s() - self._at_s) * min(2, self.busy_cores) / 2
        self._at_s, passed = now_s(), round(100 * now_s())
        busy = [round(self._busy)] * 2 + [0, 0]
        cores = [f"cpu{at} {ticks} 0 0 {passed - ticks} 0 0 0 0 0 0" for at, ticks in enumerate(busy)]
        return "\n".join(["cpu  1 1 1 1 1 1 1 1 0 0", *cores, "intr 7 0"])


def now_s():
    return asyncio.get_running_loop().time()


async def waited_s(counters, is_needed=None):
    began_s = now_s()
    await IdleCores(counters, f"test-{os.getpid()}").wait(is_needed or asyncio.Event())
    return now_s() - began_s


@pytest.mark.parametrize(("busy_cores", "seconds"), [(0, SAMPLE_S), (1, SAMPLE_S), (1.6, WAIT_S), (2, WAIT_S)])
async def test_it_waits_for_one_of_its_own_cores_but_not_for_ever(monkeypatch, busy_cores, seconds):
    assert await waited_s(Machine(monkeypatch, busy_cores)) == pytest.approx(seconds, abs=1.5 * SAMPLE_S)


async def test_a_process_that_is_needed_starts_at_once(monkeypatch):
    is_needed = asyncio.Event()
    asyncio.get_running_loop().call_later(2.53, is_needed.set)
    assert await waited_s(Machine(monkeypatch, 2), is_needed) == pytest.approx(2.53)


async def test_nodes_do_not_all_take_the_same_idle_core(monkeypatch):
    machine, most = Machine(monkeypatch, 1), []

    async def node():
        await waited_s(machine)
        machine.busy_cores += 1
        most.append(machine.busy_cores)
        await asyncio.sleep(0.6)
        machine.busy_cores -= 1

    await asyncio.gather(*(node() for _ in range(5)))
    assert most == [2] * 5


async def test_a_system_without_the_counters_does_not_wait(tmp_path):
    assert await waited_s(tmp_path / "stat") == 0

from __future__ import annotations

import asyncio

import pytest

from idunno.sandbox.host.memory_guard import MemoryGuard

pytestmark = pytest.mark.virtual_time

MB = 10**6


class Process:
    def __init__(self, size_mb):
        self.memory_bytes, self.kill_reason = size_mb * MB, ""

    async def kill_commands_for(self, limit):
        return False

    def kill_for(self, kill_reason):
        self.memory_bytes, self.kill_reason = 0, kill_reason

    async def exited(self):
        await asyncio.sleep(0.05)


class Container:
    """4,000 MB, of which `others_mb` belong to no sandboxed process."""

    def __init__(self, *sizes_mb, others_mb=200):
        self.others_mb, self.checks = others_mb, 0
        self.guard, self.processes = MemoryGuard(4000 * MB, self.checked), [Process(size) for size in sizes_mb]

    async def __aenter__(self):
        for process in self.processes:
            self.guard.add(process)
        await asyncio.sleep(20)
        return self

    async def __aexit__(self, *_):
        for process in self.processes:
            self.guard.remove(process)

    def left(self):
        return (4000 - self.others_mb) * MB - sum(process.memory_bytes for process in self.processes)

    def checked(self):
        self.checks += 1
        return self.left()

    async def grow(self, index, mb_per_s):
        while not self.processes[index].kill_reason:
            self.processes[index].memory_bytes += mb_per_s * MB // 100
            assert self.left() > 0, "the kernel has killed the container"
            await asyncio.sleep(0.01)

    def ended(self):
        return [index for index, process in enumerate(self.processes) if process.kill_reason]


@pytest.mark.parametrize("mb_per_s", [50, 3000])
async def test_the_process_that_grows_is_ended_in_time_and_not_the_largest(mb_per_s):
    async with Container(2500, 100, 100) as container:
        await container.grow(1, mb_per_s)
        await asyncio.sleep(10)
        assert container.ended() == [1]
        assert "of its 4,000 MB of memory left, and this process took" in container.processes[1].kill_reason


async def test_two_that_grow_at_once_do_not_end_the_container():
    async with Container(100, 100) as container:
        await asyncio.gather(container.grow(0, 2000), container.grow(1, 1500))


async def test_the_largest_is_ended_when_none_has_grown():
    async with Container(1000, 2000, 100) as container:
        container.others_mb = 600
        await asyncio.sleep(10)
        assert container.ended() == [1]


async def test_steady_models_are_spared_when_other_programs_take_the_memory():
    async with Container(300, 300) as container:
        container.others_mb = 3300
        await asyncio.sleep(10)
        assert container.ended() == []


async def test_an_idle_node_checks_seldom_and_one_without_processes_never():
    async with Container(*[4] * 200) as container:
        assert container.checks <= 3 * 20
    checks = container.checks
    await asyncio.sleep(20)
    assert container.checks == checks


async def test_a_model_that_took_the_place_of_another_long_ago_does_not_count_as_growing():
    async with Container(2500, 100) as container:
        container.guard.remove(container.processes[0])
        container.processes[0] = Process(2500)
        container.guard.add(container.processes[0])
        await asyncio.sleep(60)
        await container.grow(1, 1000)
        assert container.ended() == [1]

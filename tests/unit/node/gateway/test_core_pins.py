"""A saturated app with a process for each core has them pinned."""

import asyncio
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.node.gateway.channels.core_pins import RELEASE_S, CorePins, set_affinity
from idunno.scheduler.core.common.messages import Demand

CORES = {2, 5}
SATURATED = Demand("app", 1, waited_us=5_000_000, calls_us=1_900_000)


def processes(*pids, model="app", kind="web", has_container=False):
    signature = SimpleNamespace(kind=kind, has_container=has_container)
    return [SimpleNamespace(model=model, version=1, pid=pid, signature=signature) for pid in pids]


def pins_of(channels):
    affinities = {}
    return CorePins(channels, affinities.__setitem__, lambda: CORES), affinities


async def test_processes_stay_pinned_until_the_load_has_ended():
    pins, affinities = pins_of(processes(7, 8))
    for _ in range(3):
        pins.follow([SATURATED])
        await asyncio.sleep(0.9 * RELEASE_S)
        assert affinities == {7: {2}, 8: {5}}
    await asyncio.sleep(0.2 * RELEASE_S)
    assert affinities == {7: CORES, 8: CORES}


@pytest.mark.parametrize(
    ("channels", "demand"),
    [
        (processes(7), SATURATED),
        (processes(7, 8), replace(SATURATED, calls_us=900_000)),
        (processes(7, 8), replace(SATURATED, waited_us=0)),
        (processes(7, 8, kind="gguf"), SATURATED),
        (processes(7, 8, has_container=True), SATURATED),
    ],
)
async def test_others_are_left_to_the_kernel(channels, demand):
    pins, affinities = pins_of(channels)
    pins.follow([demand])
    assert affinities == {}


async def test_another_app_releases_the_processes_that_still_run():
    channels = processes(7, 8) + processes(9, 10, model="other")
    pins, affinities = pins_of(channels)
    pins.follow([SATURATED])
    del channels[0], affinities[7]
    pins.follow([replace(SATURATED, model="other")])
    assert affinities == {8: CORES, 9: {2}, 10: {5}}


def test_all_threads_of_a_process_are_pinned():
    code = "import sys, threading; threading.Thread(target=sys.stdin.read).start(); print(flush=True)"
    core = {max(os.sched_getaffinity(0))}
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        set_affinity(process.pid, core)
        assert [os.sched_getaffinity(int(one)) for one in os.listdir(f"/proc/{process.pid}/task")] == [core, core]


def test_a_child_that_has_inherited_the_pin_is_released_too():
    cores, script = os.sched_getaffinity(0), "read _; sh -c 'echo $$; read _'; true"
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as app:
        set_affinity(app.pid, {max(cores)})
        app.stdin.write(b"\n")
        child = int(app.stdout.readline())
        set_affinity(app.pid, cores)
        assert os.sched_getaffinity(child) == cores

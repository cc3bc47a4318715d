"""Timeouts that stretch while a process waits for its machine."""

import asyncio
import os
import signal
import subprocess

import pytest

from idunno.ipc import patience
from idunno.ipc.patience import Patience, TreeSample, sample_tree
from tests.support.worker import until


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("counts_cpu", "cores", "active_s", "expected_s"),
    [
        pytest.param(False, 0, 0, 30, id="asleep"),
        pytest.param(False, 1, 1000, 300, id="slow CPU"),
        pytest.param(False, 0.01, 100, 120, id="starved, then hung"),
        pytest.param(True, 2, 1000, 30, id="endless loop"),
        pytest.param(True, 0.25, 1000, 120, id="shared core"),
        pytest.param(True, 0, 1000, 300, id="dead disk"),
    ],
)
async def test_a_timeout_stretches_up_to_its_bound(monkeypatch, counts_cpu, cores, active_s, expected_s):
    now_s = asyncio.get_running_loop().time
    began_s, excused = now_s(), []

    async def sample(*_):
        return TreeSample(cores * (now_s() - began_s), now_s() - began_s <= active_s)

    monkeypatch.setattr(patience.asyncio, "to_thread", sample)
    with pytest.raises(TimeoutError):
        async with Patience(30, counts_cpu=counts_cpu, on_excused=excused.append).timeout(1):
            await asyncio.Event().wait()
    assert now_s() - began_s == pytest.approx(expected_s, abs=1)
    assert excused[-1] == pytest.approx(expected_s - 30, abs=1)


@pytest.mark.real_time
async def test_a_process_is_active_while_a_descendant_is():
    command = ["sh", "-c", "(while :; do :; done) & echo $!; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:  # noqa: ASYNC220
        child = int(parent.stdout.readline())
        try:
            await until(lambda: sample_tree(parent.pid).cpu_s > 0.02)
            assert sample_tree(parent.pid).is_active
        finally:
            os.kill(child, signal.SIGKILL)
        await until(lambda: not sample_tree(parent.pid).is_active)
    assert sample_tree(parent.pid) == TreeSample(0, False)

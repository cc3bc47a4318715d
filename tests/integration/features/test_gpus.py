"""CUDA without a GPU: the real binding and the real sandbox, over a stub of the driver."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from idunno.features.gpus.core.readings import Reading
from idunno.features.gpus.core.settings import GpuSettings
from idunno.features.gpus.service import meter
from idunno.features.gpus.service.checks import try_model
from idunno.features.gpus.service.discovery import discover
from idunno.models.hosted.devices import Device, Gpu
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child.factory import ChildFactory
from tests.support.samples.gpus import nvidia_stub

pytestmark = pytest.mark.slow


@pytest.fixture
def with_stub(tmp_path, monkeypatch):
    def install(**behaviour):
        for name, value in nvidia_stub(tmp_path, **behaviour).items():
            monkeypatch.setenv(name, value)
        return lambda timeout_s=60, **settings: discover(
            GpuSettings("cuda", **settings), str(tmp_path / "node"), timeout_s
        )

    return install


def test_each_card_is_usable_or_has_its_reason(with_stub, tmp_path):
    find = with_stub()
    found = find()
    good, without_memory, divided, lost = found.gpus
    assert found.usable == (good,)
    assert not found.runs_onnx
    assert (good.device.name, good.device.memory_bytes, good.driver) == ("Stub 0", 8 * 10**9, "NVIDIA 580.1")
    assert good.files[-1] == str(tmp_path / "nvidia7")  # by its minor number, not its index
    assert "set gpu_memory" in without_memory.problem
    assert "MIG" in divided.problem
    assert "lost" in lost.problem

    (tmp_path / "nvidia7").unlink()
    found = find(memory_bytes=10**9)
    assert [gpu.device.name for gpu in found.usable] == ["Stub 1"]
    assert "nvidia7 is missing" in found.gpus[0].problem

    (tmp_path / "onnxruntime").mkdir()
    found = find(packages=str(tmp_path))
    assert found.runs_onnx
    assert "contains the node's directory" in found.gpus[0].problem


@pytest.mark.parametrize(
    ("on_init", "timeout_s", "problem"),
    [("return 9", 60, "Driver Not Loaded"), ("_exit(3)", 60, "exit status 3"), ("pause()", 0.5, "did not respond")],
)
def test_a_broken_driver_leaves_the_node_without_gpus(with_stub, on_init, timeout_s, problem):
    found = with_stub(on_init=on_init)(timeout_s)
    assert not found.usable
    assert problem in found.problems[0]


@pytest.mark.parametrize(
    ("cu_init", "card", "failure"),
    [
        (304, 0, '"driver" failed: cuInit returned error 304'),
        ("(abort(), 0)", 0, '"driver" failed: model tiny died: signal 6'),
        (0, 1, '"driver" failed: the process must see only'),
        (0, 0, '"provider" failed: this onnxruntime is built without CUDA'),
    ],
)
async def test_doctor_names_the_step_that_fails(with_stub, tmp_path, cu_init, card, failure):
    found = with_stub(cu_init=cu_init)()
    gpu = replace(found.gpus[0], variables=found.gpus[card].variables)
    finding = await try_model("n1", gpu, ChildFactory(Sandboxes(str(tmp_path / "node"))))
    assert failure in finding.text
    assert "sandbox, device files" in finding.report[0]


CARDS = [f"cuda:GPU-00000000-0000-0000-0000-{number:012}" for number in (0, 1, 3)]


def card_meter():
    return meter.CardMeter(Gpu(Device(card, "Stub", "cuda", 1)) for card in CARDS)


async def test_callers_share_a_reading_in_which_each_value_may_be_unknown(with_stub, tmp_path, monkeypatch):
    with_stub(on_init=f'fprintf(fopen("{tmp_path}/readers", "a"), "%d ", getpid())')
    monkeypatch.setattr(meter, "WAIT_S", 60)
    cards = card_meter()
    assert await cards.read(waits=False) == {}
    for readings in (*await asyncio.gather(*(cards.read(waits=True) for _ in range(3))), await cards.read(waits=True)):
        assert [readings[card] for card in CARDS] == [Reading(300_000_000, 0.4), Reading(None, 0.4), Reading()]
    assert len(set((tmp_path / "readers").read_text().split())) == 1


@pytest.mark.parametrize(
    ("on_init", "timeout_s", "logged"), [("pause()", 0.3, "not respond"), ("abort()", 60, "signal 6")]
)
async def test_a_broken_driver_holds_nobody_up(with_stub, monkeypatch, caplog, on_init, timeout_s, logged):
    with_stub(on_init=on_init)
    monkeypatch.setattr(meter, "WAIT_S", 0.01)
    monkeypatch.setattr(meter, "DISCOVERY_S", timeout_s)
    cards = card_meter()
    assert await cards.read(waits=True) == {}
    assert not caplog.records  # the reading has not ended
    monkeypatch.setattr(meter, "WAIT_S", 60)
    assert await cards.read(waits=True) == {}
    assert logged in caplog.records[0].error

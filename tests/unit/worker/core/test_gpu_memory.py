"""Each GPU is a second budget of a worker."""

from __future__ import annotations

import pytest

from idunno.base.errors import ModelFailed
from idunno.models.hosted.devices import MEMORY_BASE, Device, DeviceUse, Gpu
from idunno.worker.core.model_memory import ModelMemory, Step
from tests.unit.worker.core.support import end, serve, start

PLENTY, LATER_MS = 1 << 50, 100_000
ON_CPU, A, B, C = ((name, 1) for name in ("cpu", "a", "b", "c"))


def loaded(keys, *sizes):
    """`sizes`: how many models each GPU holds."""
    gpus = [Gpu(Device(str(at), "card", "cuda", size * MEMORY_BASE)) for at, size in enumerate(sizes)]
    memory = ModelMemory(PLENTY, strict=False, gpus=gpus)
    for key in (ON_CPU, A, B, C):
        memory.hold(key, 0, on_gpu=key != ON_CPU)
    for now_ms, key in enumerate([ON_CPU, *keys]):
        assert memory.make_room(key, now_ms, PLENTY).can_load
        start(memory, key)
        serve(memory, key, now_ms, 1)
    return memory


def test_models_spread_over_gpus_with_one_process_each():
    memory = loaded([A, B], 2, 2)
    assert [memory.models[key].gpu for key in (ON_CPU, A, B)] == [None, *memory.gpus]
    assert [memory.fits(key, PLENTY) for key in (ON_CPU, A, C)] == [True, False, True]


def test_a_full_gpu_evicts_only_its_own_models():
    memory = loaded([A, B], 2)
    assert not memory.fits(C, PLENTY)
    assert memory.make_room(C, LATER_MS, PLENTY).unload == memory.idle_victims(C, LATER_MS, PLENTY) == (A,)
    end(memory, A, 1)
    assert memory.make_room(C, LATER_MS, PLENTY).can_load


def test_a_model_waits_for_one_that_is_loading_on_its_gpu():
    memory = loaded([], 1)
    start(memory, A)
    assert memory.make_room(B, 0, PLENTY) == Step()


def test_a_measurement_only_raises_the_estimate():
    memory = loaded([A, B], 2)
    for measured, counted in ((1, MEMORY_BASE), (PLENTY, 2 * MEMORY_BASE)):
        assert (
            memory.record_gpu_use(B, DeviceUse("0", "card", 1, 1, 0.0, memory_bytes=measured)).memory_bytes == counted
        )
    assert memory.is_over_limit
    assert memory.shrink(LATER_MS, PLENTY).unload == (A,)


@pytest.mark.parametrize(("sizes", "error"), [((), "no usable GPU"), ((1, 1), "see gpu_memory")])
def test_a_model_that_fits_no_gpu_is_refused(sizes, error):
    memory = loaded([], *sizes)
    memory.hold(A, 100, on_gpu=True)
    with pytest.raises(ModelFailed, match=error):
        memory.make_room(A, 0, PLENTY)

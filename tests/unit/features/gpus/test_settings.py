"""Which GPUs node.toml allows, and what a Vulkan process gets of one."""

from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.gpus.core.settings import Discovered, allowed
from idunno.features.gpus.runner.vulkan import Adapter, gpu_of
from idunno.models.hosted.devices import Device, Gpu
from idunno.node.directory.config import NodeConfig, save_config

SMALL, LARGE, SOFTWARE = (
    Gpu(Device(f"vulkan:{size}", "card", "vulkan", size * 10**9, size == 64)) for size in (2, 16, 64)
)


def config(**settings):
    return NodeConfig(name="n1", listen="127.0.0.1:7400", **settings)


def budgets(*found, gpus="vulkan", **more):
    settings = config(gpus=gpus, gpu_memory="8 GB", **more).gpu_settings()
    return [gpu.device.memory_bytes // 10**9 for gpu in allowed(Discovered(found), settings).usable]


def test_only_named_gpus_are_used_and_none_beyond_its_memory():
    assert budgets(SMALL, LARGE) == [2, 8]
    assert budgets(SMALL, LARGE, gpus="vulkan:2, vulkan:3") == [2]
    assert "cuda:3 was not found" in allowed(Discovered((SMALL,)), config(gpus="cuda:3").gpu_settings()).problems[0]


def test_a_software_device_must_be_allowed_and_yields_to_a_real_one():
    assert budgets(SOFTWARE) == budgets(SOFTWARE, gpus="vulkan:64") == []
    assert budgets(SOFTWARE, gpu_software=True) == [8]
    assert budgets(SOFTWARE, SMALL, gpu_software=True) == [2]


@pytest.mark.parametrize("gpus", ["rocm", "cuda, vulkan", "cuda:1, vulkan:2", "cuda:", "vulkan"])
def test_bad_or_incomplete_settings_are_refused(gpus):
    with pytest.raises(InvalidArgument, match=r"node\.toml"):
        config(gpus=gpus)


def test_a_node_has_no_gpu_by_default_and_its_gpu_settings_can_be_appended(tmp_path):
    assert config().gpu_settings() is None
    save_config(tmp_path, config())
    assert not any(word in (tmp_path / "node.toml").read_text() for word in ("gpu", "cuda"))


def test_a_vulkan_process_gets_the_files_of_its_card(tmp_path):
    (manifest := tmp_path / "icd.json").write_text('{"ICD": {"library_path": "libdriver.so"}}')
    (render := tmp_path / "renderD129").touch()
    (card := tmp_path / "0000:01:00.0").mkdir()
    (card / "information").write_text("Model: \t\t card\nDevice Minor: \t 3\n")
    assert gpu_of(Adapter(SMALL.device, "", str(render), ""), manifest).files == (str(render),)
    nvidia = gpu_of(Adapter(SMALL.device, "", "", card.name), manifest, tmp_path)
    assert (nvidia.files, nvidia.is_nvidia) == (("/dev/nvidiactl", "/dev/nvidia3"), True)
    assert "no device file" in gpu_of(Adapter(SMALL.device, "", "", ""), manifest).problem

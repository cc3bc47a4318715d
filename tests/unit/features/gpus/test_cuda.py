"""Under WSL2 `nvidia-smi` works, so the advice to look there would lead nowhere."""

from unittest.mock import Mock

import pynvml
import pytest

from idunno.base.errors import ModelFailed
from idunno.features.gpus.runner import cuda


@pytest.fixture
def devices(tmp_path, monkeypatch):
    monkeypatch.setattr(cuda, "DEVICE_PREFIX", str(tmp_path / "nvidia"))
    monkeypatch.setattr(cuda, "WSL_DEVICE", str(tmp_path / "dxg"))
    return tmp_path


def test_wsl_is_named_before_anything_has_to_be_installed(devices):
    (devices / "dxg").touch()
    with pytest.raises(ModelFailed, match="WSL2"):
        cuda.discover()


def test_a_card_without_a_minor_number_is_not_used(devices, monkeypatch):
    (devices / "nvidia-uvm").touch()
    for name in ("Init", "SystemGetDriverVersion", "DeviceGetCount", "DeviceGetHandleByIndex", "DeviceGetUUID"):
        monkeypatch.setattr(pynvml, f"nvml{name}", Mock(return_value=1))
    for name in ("MinorNumber", "Name", "MemoryInfo", "MigMode"):
        monkeypatch.setattr(pynvml, f"nvmlDeviceGet{name}", Mock(side_effect=pynvml.NVMLError_NotSupported))
    (card,) = cuda.discover()
    assert "WSL2" in card.problem
    assert not card.files

"""What a container is given of NVIDIA's CDI file, and which files are refused."""

import json
import os
import re

import pytest
import yaml

from idunno.models.hosted.devices import Device, Gpu
from idunno.sandbox.cards import cdi


class Machine:
    """Plain files stand in for the devices."""

    def __init__(self, root):
        self.root, self.file = root, root / "run/nvidia.yaml"
        for name in ("run", "etc", "dri"):
            (root / name).mkdir()
        for name in ("nvidiactl", "nvidia0", "nvidia1", "dri/card0", "libcuda.so", "hook"):
            (root / name).touch()
            os.chmod(root / name, 0o660 if name.startswith("dri") else 0o666)
        self.common = {
            "env": ["NVIDIA_VISIBLE_DEVICES=void"],
            "deviceNodes": [{"path": f"{root}/nvidiactl", "major": 195, "minor": 255, "fileMode": 438}],
            "hooks": [{"hookName": "createContainer", "path": f"{root}/hook", "args": ["hook", "update-ldcache"]}],
            "mounts": [{"hostPath": f"{root}/libcuda.so", "containerPath": "/lib/libcuda.so", "options": ["ro"]}],
        }
        self.devices = {"all": ["nvidia0", "nvidia1"], "0": ["nvidia1", "dri/card0"], "1": ["nvidia0", "dri/gone"]}

    def write(self, path):
        devices = [
            {"name": name, "containerEdits": {"deviceNodes": self.nodes(*files), "additionalGids": [44]}}
            for name, files in self.devices.items()
        ]
        content = {"cdiVersion": "0.7.0", "kind": cdi.KIND, "devices": devices, "containerEdits": self.common}
        path.write_text(yaml.safe_dump(content))

    def nodes(self, *files):
        return [{"path": f"{self.root}/{file}"} for file in files]

    def plan(self, *minors):
        files = [(f"{self.root}/nvidiactl", f"{self.root}/nvidia{minor}") for minor in minors]
        return cdi.plan_for([Gpu(Device("cuda:GPU-1", "Card", "cuda", 1), files=its) for its in files])


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(cdi, "FOLDERS", (f"{tmp_path}/run", f"{tmp_path}/etc"))
    monkeypatch.setattr(cdi, "_CARD_FILE", re.compile(rf"{re.escape(str(tmp_path))}/nvidia\d+"))
    monkeypatch.setattr(cdi, "_DISPLAYS", tuple(one.replace("/dev", str(tmp_path)) for one in cdi._DISPLAYS))
    return Machine(tmp_path)


@pytest.mark.parametrize("minors", [[0], [1], [1, 0]])
def test_a_container_gets_the_common_entries_and_only_its_cards(machine, minors):
    machine.write(machine.file)
    (device,) = json.loads(machine.plan(*minors).cdi_text)["devices"]
    nodes = machine.nodes("nvidiactl", *(f"nvidia{minor}" for minor in minors))
    assert device["containerEdits"] == machine.common | {"deviceNodes": nodes}


def test_a_file_from_the_boot_may_lack_a_file_of_the_card_and_list_one_for_displays(machine):
    machine.common["deviceNodes"] = machine.nodes("nvidia-modeset")
    machine.write(machine.file)
    assert machine.plan(0).edits["deviceNodes"] == machine.nodes("nvidia0", "nvidiactl")
    (machine.root / "nvidiactl").chmod(0o600)
    with pytest.raises(OSError, match=r"cannot open .*nvidiactl"):
        machine.plan(0)
    (machine.root / "nvidiactl").unlink()
    with pytest.raises(OSError, match="nvidiactl is missing"):
        machine.plan(0)


def test_the_renewed_file_wins_and_others_do_not_matter(machine):
    machine.write(machine.root / "etc/nvidia.yaml")
    machine.common["env"] = ["RENEWED=1"]
    machine.write(machine.file)
    (machine.root / "run/amd.json").write_text('{"kind": "amd.com/gpu"}')
    (machine.root / "run/broken.yaml").write_text("{")
    assert machine.plan(0).edits["env"] == ["RENEWED=1"]


@pytest.mark.parametrize(
    ("fault", "refusal"),
    [
        (lambda it: (it.root / "libcuda.so").unlink(), "out of date, since .*libcuda.so .*nvidia-ctk cdi generate"),
        (lambda it: (it.root / "hook").unlink(), "out of date, since .*hook"),
        (lambda it: (it.root / "nvidiactl").unlink(), "out of date, since .*nvidiactl"),
        (lambda it: (it.root / "nvidia0").chmod(0o660), r"cannot open .*nvidia0.* chmod a\+rw"),
        (lambda it: it.devices.pop("1"), "no device with only the card .*nvidia0"),
        (lambda it: it.common["deviceNodes"].extend(it.nodes("nvidia1")), "no device with only the card"),
        (lambda it: it.common["deviceNodes"][0].update(hostPath="/driver/ctl"), "from /driver/ctl"),
        (lambda it: it.common.update(netDevices=[{"name": "ib0"}]), "cannot apply .*netDevices"),
    ],
)
def test_what_a_container_cannot_be_given_is_refused_with_its_fix(machine, fault, refusal):
    fault(machine)
    machine.write(machine.file)
    with pytest.raises(OSError, match=refusal):
        machine.plan(0)


def test_a_missing_or_unreadable_file_and_another_back_end_are_named(machine):
    with pytest.raises(OSError, match="install NVIDIA's container toolkit"):
        machine.plan(0)
    machine.file.write_text("{")
    with pytest.raises(OSError, match=r"nvidia\.yaml cannot be read"):
        machine.plan(0)
    with pytest.raises(OSError, match='gpus = "cuda"'):
        cdi.plan_for([Gpu(Device("vulkan:1", "Card", "vulkan", 1), files=("/dev/dri/renderD128",))])

"""scripts/check-gpu on a machine with one mock card, with stand-ins for PyTorch and vLLM."""

from __future__ import annotations

import sys

from tests.cluster.harness import TOP
from tests.containers.drill.machines import FILES, PYTHON
from tests.containers.gpus.machine import gpu_machine, refusals, start_nodes

START_DRIVER = 'import ctypes\nassert ctypes.CDLL("libcuda.so.1").cuInit(0) == 0\n'
TORCH = f"""{START_DRIVER}
from unittest.mock import MagicMock
rand, allclose, cuda = MagicMock(), lambda *tensors, rtol: True, MagicMock(get_device_name=lambda: "Mock card")
"""


def test_all_checks_pass_and_nothing_is_left(tmp_path, engine, python314):
    server = START_DRIVER + (TOP / "tests/support/samples/engine_server.py").read_text()
    dockerfile = f"FROM {python314}\nCOPY torch.py server.py /\n"
    image = engine.build("stand-ins", dockerfile, {"torch.py": TORCH, "server.py": server})
    with gpu_machine(tmp_path, cards=1) as machine:
        engine.save(image, machine.files / "image.tar").chmod(0o644)
        start_nodes(machine, 1, cards_each=1)
        images = [f"--{option}={FILES}/image.tar" for option in ("torch", "engine")]
        script = (TOP / "scripts/check-gpu").read_text()
        report = machine.as_user(PYTHON, "-", *images, "--", "python", "/server.py", given=script)
        sys.stdout.write(report)
        assert sum(line.startswith("ok: ") for line in report.splitlines()) == 8
        assert machine.idunno("models") == machine.idunno("jobs") == refusals(machine) == []

"""`doctor` on a machine with mock cards, whose node has no onnxruntime-gpu."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
import yaml

from idunno.features.gpus.service.checks import TINY_MODEL
from tests.cluster.harness import until
from tests.containers.drill.machines import FILES
from tests.containers.gpus.machine import (
    CDI_FILE,
    card_id,
    gpu_machine,
    refusals,
    save_app,
    specification,
    start_nodes,
)


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with gpu_machine(tmp_path_factory.mktemp("doctor"), cards=2) as machine:
        start_nodes(machine, 1, cards_each=2)
        yield machine


def findings(machine):
    return [one for one in machine.idunno("doctor")["findings"] if one["check"] == "gpus"]


@contextmanager
def changed_cdi_file(machine):
    """Yields its content, and a function that writes it."""
    content, path = specification(2), machine.path(CDI_FILE)
    try:
        yield content, lambda: path.write_text(yaml.safe_dump(content))
    finally:
        path.write_text(yaml.safe_dump(specification(2)))


def test_the_driver_starts_in_a_container_on_each_card(machine):
    for number, finding in enumerate(found := findings(machine)):
        assert finding["level"] == "ok", finding
        assert f"({card_id(number)}): in a container, the driver starts" in finding["text"]
        assert "container steps passed: discovery, CDI file, container, library, driver" in finding["report"]
    assert len(found) == 2


def _without_library(content):
    content["containerEdits"]["mounts"] = content["containerEdits"]["mounts"][:2]
    content["containerEdits"]["hooks"] = []


def _with_hidden_card(content):
    content["devices"][0]["containerEdits"]["env"] = ["CUDA_VISIBLE_DEVICES=none"]


@pytest.mark.parametrize(
    ("change", "failure"),
    [
        (lambda content: content["containerEdits"]["mounts"][2].update(hostPath="/old"), '"CDI file" failed: '),
        (lambda content: content["containerEdits"]["hooks"][0].update(path="/bin/false"), '"container" failed: '),
        (_without_library, '"library" failed: libcuda.so.1: cannot open'),
        (_with_hidden_card, '"driver" failed: cuInit returned error 100'),
    ],
)
def test_it_names_the_failed_step_and_the_fix(machine, change, failure):
    with changed_cdi_file(machine) as (content, write):
        change(content)
        write()
        finding = next(one for one in findings(machine) if card_id(0) in one["text"])
    assert finding["level"] == "problem"
    assert failure in finding["text"]
    assert "nvidia-ctk cdi generate" in finding["text"] + finding["next"]


def test_the_library_may_be_outside_the_usual_folders(machine):
    """As with Debian's packages of the driver."""
    with changed_cdi_file(machine) as (content, write):
        edits = content["containerEdits"]
        edits["mounts"][2]["containerPath"] = "/opt/driver/libcuda.so.999"
        edits["hooks"][1]["args"][-1] = "/opt/driver"
        write()
        assert [one["level"] for one in findings(machine)] == ["ok", "ok"]


def test_an_onnx_model_is_refused_with_the_fix(machine):
    (machine.files / "tiny.onnx").write_bytes((TINY_MODEL / "model.onnx").read_bytes())
    with pytest.raises(AssertionError, match=r"(?s)serve only containers.*cuda_packages"):
        machine.idunno("deploy", "tiny", f"{FILES}/tiny.onnx", "--device", "gpu")
    machine.idunno("undeploy", "tiny", "--yes")


def test_a_deploy_ends_the_trial_of_its_card_and_is_left_alone(machine, engine):
    save_app(engine, 1, machine.files / "app.tar")
    gate = machine.files / "gate"
    # This hook holds up only the trials' containers.
    wait = 'grep -q "probe[/]loader" "$(sed \'s/.*"bundle":"\\([^"]*\\)".*/\\1/\')/config.json" || exit 0\n'
    wait += f"while [ ! -e {FILES}/gate ]; do sleep 0.1; done"
    with changed_cdi_file(machine) as (content, write), ThreadPoolExecutor() as pool:
        hook = {"hookName": "createContainer", "path": "/bin/sh", "args": ["sh", "-c", wait], "env": ["PATH=/usr/bin"]}
        content["containerEdits"]["hooks"].append(hook)
        write()
        during = pool.submit(findings, machine)
        until(lambda: sum("/gate" in one.command for one in machine.processes()) >= 2, "both trials")
        machine.idunno("deploy", "app", f"image:{FILES}/app.tar", "--device", "gpu")
        gate.touch()
        for found in (during.result(), findings(machine)):
            assert [one["level"] for one in found] == ["ok", "ok"]
            assert sum("not tried, because it is reserved by app version 1" in one["text"] for one in found) == 1
    assert refusals(machine) == []
    machine.idunno("undeploy", "app", "--yes")

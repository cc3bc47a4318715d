"""The manual, followed by an ordinary user from the install to a power cut.

The tests of a machine share it, because a boot takes minutes. `-k` can select any of them.
"""

import json
import zipfile
from typing import NamedTuple

import numpy as np
import onnxruntime
import pytest
from PIL import Image

from tests.cluster.harness import TOP
from tests.machines import manual
from tests.machines.disks import HERE
from tests.machines.guest import running

DIGITS = TOP / "examples/digits"
GRANTED_PORT, OTHER_PORT = 5432, 5433


class System(NamedTuple):
    suite: str
    linux: str
    install_unit: str
    sandbox_limits_ports: bool


SYSTEMS = [
    System("trixie", "6.12", manual.INSTALL_SYSTEM_UNIT, sandbox_limits_ports=True),
    System("bookworm", "6.1", manual.INSTALL_USER_UNIT, sandbox_limits_ports=False),
]


@pytest.fixture(scope="module", params=SYSTEMS, ids=lambda system: system.suite)
def system(request):
    return request.param


@pytest.fixture(scope="module")
def machine(system, wheel, tmp_path_factory):
    with running(system.suite, wheel, tmp_path_factory.mktemp(system.suite)) as guest:
        assert guest.run("uname -r").stdout.startswith(f"{system.linux}.")
        guest.copy_in(DIGITS, "examples/digits")
        guest.copy_in(HERE / "notes", "notes")
        yield guest


@pytest.fixture(scope="module")
def guest(machine, system):
    """The machine, with a node that systemd runs."""
    machine.run(manual.INIT)
    machine.follow(machine.run(system.install_unit).stderr)
    machine.run("echo 'export IDUNNO_CLUSTER=~/node' >>~/.bashrc")
    machine.wait_for("curl -fs 127.0.0.1:8000/readyz")
    return machine


@pytest.fixture(scope="module")
def sandboxed(guest, system):
    network = f"--network {GRANTED_PORT}" if system.sandbox_limits_ports else ""
    guest.run(f"idunno config sandboxed --volume data\nidunno deploy sandboxed notes {network}")
    return "/web/sandboxed"


@pytest.fixture(scope="module")
def contained(guest):
    guest.run("podman import --quiet /srv/base.tar localhost/base\nidunno config contained --volume data")
    guest.run(f"idunno deploy contained notes --network {GRANTED_PORT} --container")
    return "/web/contained"


@pytest.fixture
def apps(sandboxed, contained):
    return [sandboxed, contained]


def open_ports(guest, app):
    return [port for port in (GRANTED_PORT, OTHER_PORT) if guest.http(f"{app}/ports/{port}") == {"read": "hello\n"}]


def add_note(guest, apps, text):
    for app in apps:
        guest.http(f"{app}/notes/{text}", "-X POST")


def apps_with_note(guest, apps, text):
    return [app for app in apps if text in guest.http(f"{app}/notes")]


def test_the_check_of_the_installation_gets_a_prediction(machine):
    assert '"output_label": 0' in machine.run(manual.CHECK_INSTALLATION).stdout


def test_a_job_on_scanned_digits_gives_the_outputs_of_onnx_runtime(guest):
    guest.run(manual.DIGITS_JOB)
    rows = [json.loads(line) for line in guest.run("cat predictions.jsonl").stdout.splitlines()]
    with zipfile.ZipFile(DIGITS / "digits.zip") as scans:
        assert [row["query"] for row in rows] == scans.namelist()
        images = np.array([[Image.open(scans.open(name))] for name in scans.namelist()], np.float32) / 255
    labels, probabilities = onnxruntime.InferenceSession(DIGITS / "digits.onnx").run(None, {"image": images})
    assert [row["output"]["label"] for row in rows] == labels.tolist()
    np.testing.assert_allclose([row["output"]["probabilities"] for row in rows], probabilities, atol=1e-5)


def test_a_sandboxed_app_gets_only_its_port_or_is_offered_a_container(guest, system, sandboxed):
    if system.sandbox_limits_ports:
        assert open_ports(guest, sandboxed) == [GRANTED_PORT]
        return
    assert open_ports(guest, sandboxed) == []
    refusal = guest.attempt(f"idunno deploy contained notes --network {GRANTED_PORT}")
    assert refusal.returncode != 0
    assert "--container" in refusal.stderr.partition("error:")[2]  # the fixture `contained` adds just that


def test_a_container_gets_only_its_port(guest, contained):
    guest.run(f"grep hello </dev/tcp/127.0.0.1/{OTHER_PORT}")
    assert open_ports(guest, contained) == [GRANTED_PORT]


def test_doctor_finds_no_problem_but_names_the_limit_of_an_old_kernel(guest, system, apps):
    findings = guest.json("idunno doctor --json")["findings"]
    assert [one for one in findings if one["level"] == "problem" or one["check"] == "service"] == []
    assert {one["level"] for one in findings if one["check"] == "containers"} == {"ok"}
    assert all(one["level"] == "ok" for one in findings if one["check"] == "sandbox") == system.sandbox_limits_ports


def test_the_same_processes_serve_after_a_logout(guest, apps):
    processes = "cat ~user/node/node.pid; pgrep --full 'm [f]lask run'"
    before = guest.run(processes).stdout
    guest.log_out()
    add_note(guest, apps, "logout")
    assert apps_with_note(guest, apps, "logout") == apps
    assert guest.run(processes, "root").stdout == before


def test_the_apps_serve_after_a_reboot_without_a_login(guest, apps, contained):
    add_note(guest, apps, "reboot")
    guest.reboot()
    assert apps_with_note(guest, apps, "reboot") == apps
    assert open_ports(guest, contained) == [GRANTED_PORT]


def test_a_power_cut_loses_nothing_that_was_acknowledged(guest, apps):
    guest.run("head -c 3000000 /dev/urandom >original\nsync\nidunno put original kept")
    add_note(guest, apps, "cut")
    guest.run("echo lost >unsynced")
    guest.cut_power()
    guest.boot()
    assert apps_with_note(guest, apps, "cut") == apps
    guest.run("idunno get kept copy\ncmp original copy")
    guest.run("test ! -s unsynced")  # or the cut was too gentle to show anything

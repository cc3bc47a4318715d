"""What a container gets of a machine's cards, through `deploy --device gpu`."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
import yaml

from idunno.sandbox.cards.hold import FOLDER
from tests.cluster.harness import until
from tests.containers.drill.machines import CLUSTER, FILES, PYTHON, Machine
from tests.containers.engine import CACHE, Engine, program
from tests.containers.gpus.machine import (
    CDI_FILE,
    LIBRARIES,
    SCORE,
    SHELL,
    SOCKET,
    VERSION,
    call,
    card_id,
    gpu_machine,
    printed_by,
    refusals,
    save_app,
    start_nodes,
)

UNOPENED = "no process of the container has opened its GPU"


def on(*machines: object) -> pytest.MarkDecorator:
    """Each names the node's user, and Podman's release unless it is this machine's."""
    return pytest.mark.parametrize("machine", machines, indirect=True)


@pytest.fixture(scope="module")
def machine(request, engine, tmp_path_factory) -> Iterator[Machine]:
    with gpu_machine(tmp_path_factory.mktemp("gpus"), cards=3) as machine:
        if request.param.startswith("root"):
            machine.as_user = machine.sudo
        if request.param.endswith("podman5"):
            install_podman_5(machine, engine)
        start_nodes(machine, 1, cards_each=3)
        save_app(engine, 1, machine.files / "app.tar")
        yield machine
        assert refusals(machine) == []


def install_podman_5(machine: Machine, engine: Engine) -> None:
    """conda-forge's, with its runc, in front of the machine's."""
    prefix = CACHE.with_name("podman-5")
    if not (prefix / "bin/podman").exists():
        create = ("create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix", prefix)
        engine.run(program("micromamba"), *create, "podman=5")
    engine.run("cp", "-a", prefix, machine.files)
    machine.sudo("ln", "-s", *(f"{FILES}/podman-5/bin/{name}" for name in ("podman", "runc")), "/usr/local/bin")
    assert "version 5" in machine.as_user("podman", "--version")


@contextmanager
def deployed(machine: Machine, name: str, *options: object) -> Iterator[str]:
    """Yields what `deploy` has printed."""
    try:
        yield printed_by(machine, "deploy", name, f"image:{FILES}/app.tar", "--device", "gpu", *options)
    finally:
        printed_by(machine, "undeploy", name, "--yes")


def cards_of(machine: Machine, name: str) -> list[int]:
    return json.loads(call(machine, name, SCORE)).get("cards", [])


@on(pytest.param("user", marks=pytest.mark.core), "root", "user-podman5", "root-podman5")
def test_each_container_has_the_driver_only_its_own_cards_and_its_network(machine):
    machine.idunno("secret", "set", "LINES", given="first\nsecond")  # Podman gets it as one of its own secrets
    machine.idunno("config", "two", "--link", "one:80", "--network", 5500, "--secret", "LINES")
    with deployed(machine, "one") as printed, deployed(machine, "two", "--gpus", 2):
        assert "is deployed" in printed
        assert UNOPENED not in printed
        one, two = cards_of(machine, "one"), cards_of(machine, "two")
        assert (len(one), sorted(one + two)) == (1, [0, 1, 2])
        assert call(machine, "one", SHELL, "ls /dev/nvidia[0-9] /dev/dri/*").count("/dev/nvidia") == 1
        script = f"test -S {SOCKET} && test -L {LIBRARIES}/libcuda.so && echo $NVIDIA_VISIBLE_DEVICES"
        assert call(machine, "one", SHELL, script).split() == ["void"]
        assert json.loads(call(machine, "two", SHELL, f"wget -qO- http://one{SCORE}"))["cards"] == one

        script = f"ls /dev/nvidia[0-9] | wc -l; wget -qO- http://one{SCORE}"
        count, score = printed_by(machine, "exec", "two", "--", "sh", "-c", script).split(maxsplit=1)
        assert (count, json.loads(score)["cards"]) == ("2", one)
        assert printed_by(machine, "exec", "two", "--", "sh", "-c", "echo $LINES") == "first second\n"
        on_terminal = f"import pty; pty.spawn('{PYTHON} -m idunno exec one tty'.split())"
        assert machine.as_user(PYTHON, "-c", on_terminal).split() == ["/dev/pts/0"]


@on("user", "root")
def test_a_deploy_warns_of_an_app_that_opens_no_card(machine):
    with deployed(machine, "cpu", "--env", "ON_CPU=1") as printed:
        assert f"warning: {UNOPENED}" in printed


@on("user")
def test_a_later_load_on_the_cpu_is_a_problem_until_the_card_is_opened(machine):
    def problems() -> list[str]:
        return [one["model"] for one in machine.idunno("status")["attention"] if one["kind"] == "gpu-unused"]

    with deployed(machine, "lazy"):
        assert UNOPENED not in printed_by(machine, "restart", "lazy")
        machine.idunno("config", "lazy", "--env", "ON_CPU=1")
        for words in (("restart",), ("models",), ("logs", "--model")):
            assert UNOPENED in printed_by(machine, *words, "lazy"), words
        until(lambda: problems() == ["lazy"], "the problem")
        call(machine, "lazy", SHELL, "with-cards /bin/sleep 600 >/dev/null 2>&1 &")
        until(lambda: not problems(), "the end of the problem")
        assert UNOPENED not in printed_by(machine, "models", "lazy")


@on("user")
def test_an_app_returns_to_its_card_after_a_boot_with_a_late_device_file(machine):
    file, uvm = machine.path(CDI_FILE), "/dev/nvidia-uvm"
    current = file.read_text()
    at_boot = yaml.safe_load(current)
    common = at_boot["containerEdits"]
    common["deviceNodes"] = [node for node in common["deviceNodes"] if node["path"] != uvm]
    with deployed(machine, "booted"):
        machine.idunno("down")
        file.write_text(yaml.safe_dump(at_boot))
        machine.sudo("sh", "-ec", f"mv {uvm} /dev/late; rm /dev/nvidia-modeset")
        machine.idunno("up")
        until(lambda: not machine.idunno("members")[0]["gpus"], "the node's report without cards")
        machine.sudo("mv", "/dev/late", uvm)
        until(lambda: cards_of(machine, "booted"), "its start on a card", timeout_s=120)
        assert call(machine, "booted", SHELL, f"ls {uvm}").split() == [uvm]
    file.write_text(current)


@on("user")
def test_a_deploy_names_a_stale_cdi_file_and_its_fix(machine):
    file = machine.path(CDI_FILE)
    current = file.read_text()
    file.write_text(current.replace(VERSION, "998.0.0"))
    try:
        with deployed(machine, "stale") as printed:
            assert "libcuda.so.998.0.0 does not exist: run `sudo nvidia-ctk cdi generate" in printed
    finally:
        file.write_text(current)


@on("user", "root")
def test_the_container_of_a_killed_node_holds_its_card_until_it_has_ended(machine):
    with deployed(machine, "slow"):
        (card,) = cards_of(machine, "slow")
        processes = machine.processes()
        # The enclosure ends with this process's input, so keeping that open stands for a slow exit.
        (reader,) = (one for one in processes if one.command == "cat " and one.parent != 1)
        with machine.path(f"/proc/{reader.pid}/fd/0").open("wb"):
            machine.kill(next(one for one in processes if "idunno.node" in one.command))
            until(lambda: not any("supervisor" in one.command for one in machine.processes()), "the runner's end")
            machine.idunno("up")
            lock = f"{CLUSTER}/n1/{FOLDER}/{card_id(card)}"
            assert machine.sudo("sh", "-c", f"flock -n {lock} true || echo held").split() == ["held"]
            assert sum("httpd" in one.command for one in machine.processes()) == 1
        until(lambda: cards_of(machine, "slow") == [card], "its restart", timeout_s=120)


@on("user")
def test_a_container_on_a_card_downloads_into_its_cache(machine):
    def respond() -> None:
        with server.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(b"HTTP/1.0 200 OK\r\n\r\nweights")

    machine.idunno("config", "qwen", "--cache-dir", "/home/app/.cache", "--network", 443)
    with (
        ThreadPoolExecutor(1, initializer=machine.join_network) as inside,
        inside.submit(socket.create_server, ("127.0.0.1", 443)).result() as server,
        deployed(machine, "qwen"),
    ):
        server.settimeout(60)
        inside.submit(respond)
        script = "cd /home/app/.cache; wget -qO file http://host.containers.internal:443/; cat file"
        assert call(machine, "qwen", SHELL, script) == "weights"


@on("user")
def test_a_secrets_new_value_announces_the_outage_of_the_only_replica(machine):
    def copy_token() -> str:
        return printed_by(machine, "config", "keyed", "--secret", "TOKEN")

    machine.idunno("secret", "set", "TOKEN", given="first-value")
    copy_token()
    with deployed(machine, "keyed"):
        assert "an outage" not in copy_token()
        machine.idunno("secret", "set", "TOKEN", given="second-value")
        assert "an outage of keyed begins" in copy_token()

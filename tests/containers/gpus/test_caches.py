"""Cache directories, on the node of a user without root. They need no GPU."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import until
from tests.containers.drill.machines import CLUSTER, FILES, Machine
from tests.containers.gpus.machine import SHELL, call, gpu_machine, printed_by, save_app, start_nodes

WEIGHTS = "/home/app/.cache/weights"
ON_CPU = ("--env", "ON_CPU=1")


@pytest.fixture(scope="module")
def machine(engine, tmp_path_factory) -> Iterator[Machine]:
    with gpu_machine(tmp_path_factory.mktemp("caches"), cards=2) as machine:
        start_nodes(machine, 1, cards_each=2)
        save_app(engine, 1, machine.files / "app.tar")
        yield machine


def deploy(machine: Machine, name: str, *options: object) -> str:
    return printed_by(machine, "deploy", name, f"image:{FILES}/app.tar", *options)


def folders(machine: Machine, name: str) -> list[Path]:
    return list(machine.path(f"{CLUSTER}/n1/containers/caches").glob(f"{name}.*"))


def test_a_cache_outlasts_versions_but_not_its_setting_or_deployment(machine):
    machine.idunno("config", "app", "--cache-dir", f"{WEIGHTS}/", "--cache-dir", "/etc/compiled")
    deploy(machine, "app", "--device", "gpu")
    assert call(machine, "app", SHELL, f"echo 1 >{WEIGHTS}/a; echo 2 >/etc/compiled/b; touch {WEIGHTS}/../c") == ""
    deploy(machine, "app", "--device", "cpu", *ON_CPU)
    assert call(machine, "app", SHELL, f"cat {WEIGHTS}/a /etc/compiled/b").split() == ["1", "2"]

    machine.idunno("config", "app", "--unset", "cache-dir./etc/compiled")
    until(lambda: len(folders(machine, "app")) == 1, "the removal of one cache")
    assert call(machine, "app", SHELL, f"cat {WEIGHTS}/a").split() == ["1"]
    machine.idunno("undeploy", "app", "--yes")
    root = machine.path(f"{CLUSTER}/n1/containers")  # `rglob` fails if a folder vanishes meanwhile
    until(lambda: not any("a" in files for _, _, files in os.walk(root)), "the removal of its files")


def test_a_full_cache_ends_its_writer_and_is_emptied(machine):
    machine.idunno("config", "full", "--cache-dir", WEIGHTS, "--cache-size", "20MB")
    deploy(machine, "full", *ON_CPU)
    call(machine, "full", SHELL, f"(sleep 1; head -c 60000000 /dev/zero >{WEIGHTS}/large; sleep 99) >/dev/null 2>&1 &")
    until(lambda: "idunno has emptied" in printed_by(machine, "logs", "--model", "full"), "its restart", timeout_s=90)
    assert "and may have 20 MB: raise `idunno config --cache-size`" in printed_by(machine, "logs", "--model", "full")
    until(lambda: call(machine, "full", SHELL, f"ls {WEIGHTS}; echo up").split() == ["up"], "an empty cache")
    machine.idunno("undeploy", "full", "--yes")


def test_a_command_that_overfills_a_cache_ends_before_the_app(machine):
    machine.idunno("config", "spared", "--cache-dir", WEIGHTS, "--cache-size", "20MB")
    deploy(machine, "spared", *ON_CPU)
    script = f"touch /tmp/same; sleep 1; head -c 60000000 /dev/zero >{WEIGHTS}/large; sleep 99"
    assert "--cache-size" in printed_by(machine, "exec", "spared", "--", "sh", "-c", script)
    assert printed_by(machine, "exec", "spared", "sleep", "2") == ""  # the node checks again meanwhile
    assert call(machine, "spared", SHELL, "ls /tmp/same").split() == ["/tmp/same"]
    machine.idunno("undeploy", "spared", "--yes")


def test_files_of_the_image_are_not_hidden_silently(machine):
    machine.idunno("config", "hiding", "--cache-dir", "/mock_app")
    assert "/mock_app hides what the image has there (cgi-bin)" in deploy(machine, "hiding", *ON_CPU)
    machine.idunno("undeploy", "hiding", "--yes")


@pytest.mark.parametrize(
    ("settings", "refusal"),
    [
        (["--cache-dir", "/version"], "leads to /version in the image"),
        (["--cache-dir", "/data/weights", "--volume", "data"], "overlaps /data, which is kept too"),
    ],
)
def test_a_file_or_a_part_of_the_volume_is_no_cache(machine, settings, refusal):
    machine.idunno("config", "wrong", *settings)
    assert refusal in deploy(machine, "wrong", *ON_CPU)
    printed_by(machine, "volume", "delete", "wrong", "--yes")
    printed_by(machine, "undeploy", "wrong", "--yes")


def test_a_node_that_was_down_removes_the_cache_of_an_earlier_deployment(engine, tmp_path):
    with gpu_machine(tmp_path, cards=3) as machine:
        start_nodes(machine, 3, cards_each=1)
        save_app(engine, 1, machine.files / "app.tar")
        machine.idunno("config", "app", "--cache-dir", WEIGHTS)
        deploy(machine, "app", *ON_CPU, "--workers", 3)
        (earlier,) = until(lambda: list(machine.path(f"{CLUSTER}/n3/containers/caches").glob("*")), "a cache on n3")
        machine.kill(next(one for one in machine.processes() if f"--dir {CLUSTER}/n3" in one.command))
        machine.idunno("undeploy", "app", "--yes")
        machine.idunno("config", "app", "--cache-dir", WEIGHTS)
        assert "is deployed" in deploy(machine, "app", *ON_CPU)
        assert earlier.exists()
        machine.idunno("up")
        until(lambda: not earlier.exists(), "its removal", timeout_s=90)


def test_an_image_that_the_disk_cannot_load_is_refused_before_its_upload(engine, tmp_path):
    with gpu_machine(tmp_path, cards=1) as small:
        small.as_user("mkdir", "-p", CLUSTER)
        small.sudo("mount", "-t", "tmpfs", "-o", "size=900m,mode=777", "none", CLUSTER)
        start_nodes(small, 1, cards_each=1)
        save_app(engine, 1, small.files / "app.tar")
        printed = deploy(small, "app", "--device", "gpu")
        assert ("is not uploaded" in printed, "sending" in printed) == (True, False), printed
        assert small.idunno("models") == []

"""The command in the message about a missing extra installs it."""

import os
import sys

import pytest

from idunno.base.installing.python import extra_command
from tests.integration.base.installing.support import follow, python_without, run, write_wheel

CONNECTOR = "from idunno.plugins.connectors.registry import CONNECTORS; CONNECTORS[{!r}]._load({!r})"
USES = {
    "protobuf": "from idunno.node.admin.local_ports import parse_served; parse_served(['grpc@8500'], 1)",
    "obstore": CONNECTOR.format("s3", "store"),
    "botocore": "from idunno.plugins.connectors.s3.settings import with_botocore; with_botocore('lenient', 'it')",
    "redis": CONNECTOR.format("redis", "reader"),
    "confluent-kafka": CONNECTOR.format("kafka", "reader"),
    "adbc-driver-postgresql": CONNECTOR.format("postgres", "database"),
}


@pytest.mark.slow
@pytest.mark.parametrize("package", USES)
@pytest.mark.sampled_in_ci
def test_the_command_works_outside_the_checkout_and_the_environment(package, tmp_path):
    python = python_without(package, tmp_path / "an environment")
    write_wheel(package, tmp_path)
    message = run(python, "-c", USES[package]).stderr.splitlines()[-1]
    follow(message, cwd=tmp_path, env={"PATH": "", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)})
    assert run(python, "-c", USES[package]).stderr == ""


@pytest.mark.parametrize(("user", "program"), [(0, "python"), (1000, "sudo")])
def test_an_environment_of_root_is_changed_as_root(monkeypatch, user, program):
    monkeypatch.setattr(sys, "prefix", "/")
    monkeypatch.setattr(sys, "executable", "python")
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert extra_command("s3").split()[0] == program

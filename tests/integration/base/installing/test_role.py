"""The Ansible role's survey of a host whose Python does not fit the wheel."""

import ast
import json
import sys

import pytest
import yaml

from tests.cluster.harness import TOP
from tests.integration.base.installing.support import run

pytestmark = pytest.mark.slow

ROLE = TOP / "deploy/ansible/roles/idunno"
SURVEY = ROLE / "files/survey.py"
WHEEL, PREVIOUS_WHEEL = "idunno-0.9.0-py3-none-any.whl", "idunno-0.8.0-py3-none-any.whl"
STEP = yaml.safe_load((ROLE / "vars/main.yaml").read_text())["idunno_get_python"]


@pytest.fixture(params=["new host", "member"])
def node(request, tmp_path):
    if request.param == "member":
        (tmp_path / "identity.json").write_text('{"cluster": "c"}')
    return tmp_path


def survey(node, wheel, version, level="final", *, has_venv=True):
    program = f"""
import collections, runpy, sys
sys.version_info = collections.namedtuple("Version", "major minor micro releaselevel")(*{version}, 0, "{level}")
if not {has_venv}:
    sys.modules["ensurepip"] = None
runpy.run_path({str(SURVEY)!r})
"""
    return run(sys.executable, "-Ic", program, node, node, wheel)


@pytest.mark.parametrize(
    ("wheel", "version", "level"),
    [
        (WHEEL, (3, 6), "final"),
        (WHEEL, (3, 11), "final"),
        (WHEEL, (3, 13), "final"),
        (WHEEL, (3, 14), "candidate"),
        (WHEEL, (3, 15), "final"),
        ("idunno-0.10.0-py3-none-any.whl", (3, 13), "final"),
        (PREVIOUS_WHEEL, (3, 10), "final"),
        (PREVIOUS_WHEEL, (3, 15), "final"),
    ],
)
def test_a_host_with_another_python_gets_the_step_of_a_host_with_none(node, wheel, version, level):
    refused = survey(node, wheel, version, level)
    assert refused.returncode == 1
    assert refused.stderr.endswith(f": {STEP}\n")


def test_that_step_is_in_the_manual():
    manual = (TOP / "docs/getting-started/installation.md").read_text()
    section = manual.split("\n## " + STEP.split('"')[1])[1].split("\n## ")[0]
    assert "--python 3.14" in section
    assert STEP.split("`")[1] in section


def test_a_python_without_venv_gets_its_package(node):
    refused = survey(node, WHEEL, (3, 14), has_venv=False)
    assert refused.returncode == 1
    assert refused.stderr.split("`")[1].endswith(" python3.14-venv")


@pytest.mark.parametrize(("wheel", "version"), [(WHEEL, (3, 14)), (PREVIOUS_WHEEL, (3, 14)), (PREVIOUS_WHEEL, (3, 11))])
def test_a_python_that_fits_the_wheel_is_accepted(tmp_path, wheel, version):
    (tmp_path / "identity.json").write_text('{"cluster": "c"}')  # a new host must have no other node's unit
    done = survey(tmp_path, wheel, version)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["python"][1:] == list(version)


def test_only_a_member_can_go_back_to_a_pre_release(node):
    done = survey(node, PREVIOUS_WHEEL, (3, 11), "candidate")
    assert (done.returncode == 0) == (node / "identity.json").exists()


@pytest.mark.parametrize("script", sorted(ROLE.glob("files/*.py")), ids=lambda path: path.name)
def test_the_scripts_parse_on_the_oldest_python_that_runs_them(script):
    # The others run in the environment of a release, which may be the previous one.
    ast.parse(script.read_text(), feature_version=(3, 6) if script == SURVEY else (3, 11))

"""The scripts on a machine whose Python does not fit. Downloads are stand-ins."""

import os
import shlex
import sys

import pytest

from tests.cluster.harness import TOP
from tests.integration.base.installing.support import BASH, follow, link_programs, python_without, run, write_programs

pytestmark = pytest.mark.slow

VERSION = "sys.version_info = collections.namedtuple('Version', 'major minor micro releaselevel')"
FAULTS = {
    "too old": f"{VERSION}(3, 13, 12, 'final')",
    "too new": f"{VERSION}(3, 15, 1, 'final')",
    "a release candidate": f"{VERSION}(3, 14, 0, 'candidate')",
    "without venv": "sys.modules['ensurepip'] = None",
}
UV = 'for venv; do :; done; mkdir -p "$venv/bin"; cp ~/bin/true "$venv/bin/python"'


@pytest.fixture(params=FAULTS)
def variables(request, tmp_path):
    """Those of a machine whose only Python has a fault."""
    (tmp_path / "sitecustomize.py").write_text(f"import collections, sys\n{FAULTS[request.param]}\n")
    write_programs(tmp_path / "bin", python3=f'PYTHONPATH=~ exec {shlex.quote(sys.executable)} "$@"')
    link_programs(tmp_path / "bin", "sh", "mkdir", "cp", "touch", "true")
    return {"PATH": str(tmp_path / "bin"), "HOME": str(tmp_path), "IDUNNO_VENV": str(tmp_path / "venv")}


def test_the_scripts_get_an_environment_in_the_same_shell(variables, tmp_path):
    write_programs(tmp_path, uv=UV)
    write_programs(tmp_path / "bin", curl="echo 'mkdir -p ~/.local/bin; cp ~/uv ~/.local/bin'")
    script = (BASH, "-euc", "source scripts/environment")
    refused = run(*script, cwd=TOP, env=variables)
    assert refused.returncode == 1
    assert not (tmp_path / "venv").exists()
    follow(refused.stderr, env=variables)
    assert run(*script, cwd=TOP, env=variables).returncode == 0
    assert (tmp_path / "venv/.installed").exists()


def test_the_scripts_refuse_an_environment_of_another_python_and_keep_it(tmp_path):
    (tmp_path / "old venv/lib/python3.11").mkdir(parents=True)
    write_programs(tmp_path / "old venv/bin", python="true")
    variables = os.environ | {"IDUNNO_VENV": str(tmp_path / "old venv")}
    refused = run(BASH, "-euc", "source scripts/environment", cwd=TOP, env=variables)
    assert refused.returncode == 1
    assert (tmp_path / "old venv/bin/python").exists()
    follow(refused.stderr)
    assert not (tmp_path / "old venv").exists()


def test_a_node_without_onnxruntime_names_the_command_that_installs_it(tmp_path):
    python = python_without("onnxruntime", tmp_path / "venv")
    refused = run(python, "-m", "idunno", "init", "--dir", tmp_path / "node", "--listen", "127.0.0.1:7400")
    assert refused.returncode == 1
    assert shlex.split(refused.stderr.split("`")[1]) == [str(python), "-m", "pip", "install", "onnxruntime"]
    assert not (tmp_path / "node").exists()

"""The scripts and the role on a machine whose Python does not fit. Downloads are stand-ins."""

import shlex
import sys

import pytest

from tests.cluster.harness import TOP
from tests.integration.base.installing.support import BASH, follow, link_programs, run, write_programs

pytestmark = pytest.mark.slow

VERSION = "sys.version_info = collections.namedtuple('Version', 'major minor micro releaselevel')"
FAULTS = {
    "too old": f"{VERSION}(3, 10, 12, 'final')",
    "a release candidate": f"{VERSION}(3, 11, 0, 'candidate')",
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


def test_the_role_stops_a_new_host_with_a_step_of_the_manual(variables, tmp_path):
    refused = run("python3", TOP / "deploy/ansible/roles/idunno/files/survey.py", tmp_path, tmp_path, env=variables)
    assert refused.returncode == 1
    step = refused.stderr.split("`")[1]
    manual = (TOP / "docs/getting-started/installation.md").read_text()
    assert step in manual or step.endswith(f" python3.{sys.version_info.minor}-venv")

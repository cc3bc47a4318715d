"""What the error of a failed build advises."""

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.containers.images import _explain
from idunno.client.deploy.containers import container_plan
from idunno.client.deploy.hint import Hint
from idunno.client.deploy.request import DeployRequest
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files

IGNORED = (
    "ERROR: Ignored the following versions that require a different python version: 1.0 Requires-Python >=3.7,<3.9; "
    "2.0 Requires-Python >=3.12; 12.0 Requires-Python <4,>=3.13; 3.0rc1 Requires-Python >=3.14; "
    "4.9.0.post1 Requires-Python >=3.13; 5.0 Requires-Python >=3.12; 5.0 Requires-Python >=3.9; "
    "6.0+cpu Requires-Python >=3.13"
)


pytestmark = pytest.mark.slow


def failed_build(folder, pin, files=()):
    """The hint and the printed commands after pip has refused that pin."""
    write_files(folder, {"main.py": "", "requirements.txt": f"lib{pin}", **dict(files)})
    options = ProjectOptions(container=True, command="python main.py", python="3.10")
    request = DeployRequest("app", folder, project=options)
    hint = Hint(request)
    hint.read_build()
    error = InvalidArgument(f"{IGNORED}\nERROR: No matching distribution found for lib{pin}\nError: building")
    _explain(error, container_plan(folder, request).build, "inputs")
    hint.add_to(error)
    return hint, [line for line in str(error).splitlines() if line.startswith("  idunno deploy")]


@pytest.mark.parametrize(
    ("pin", "python"),
    [
        *((pin, "3.12") for pin in ("==2.0", "==2.0.0", "==2", "==2.0.*", "~=2.0", ">=2.0")),
        *[("==12.0", "3.13"), ("==1.0", ""), ("==3.0", ""), ("==2.0.1", ""), ("==20", "")],
        *[("==3.0rc1", "3.14"), ("==4.9.0.post1", "3.13"), ("==2.0rc1", "")],
        *[("==5.0", "3.12"), ("==6.0+cpu", "3.13"), ("<3,>=2.0", "3.12")],
    ],
)
def test_a_pin_for_a_newer_python_gets_the_command_with_that_python(tmp_path, pin, python):
    _, commands = failed_build(tmp_path, pin)
    assert [line.rpartition("--python ")[2].split()[0] for line in commands] == [python] * bool(python)


def test_that_command_is_the_only_one_and_has_all_else_that_the_project_needs(tmp_path):
    hint, (command,) = failed_build(tmp_path, "==2.0", {".env": "KEY=1"})
    assert "--python 3.12" in command
    assert "--env-file" in command
    assert hint.offered_lines == [command]

"""What the error of a failed build advises."""

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.containers.images import _explain
from idunno.client.deploy.containers import container_plan
from idunno.client.deploy.request import DeployRequest
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files

IGNORED = (
    "ERROR: Ignored the following versions that require a different python version: 1.0 Requires-Python >=3.7,<3.9; "
    "2.0 Requires-Python >=3.12; 12.0 Requires-Python <4,>=3.13"
)


@pytest.mark.slow
@pytest.mark.parametrize(("pin", "python"), [("2.0", "3.12"), ("12.0", "3.13"), ("1.0", ""), ("3.0", "")])
def test_a_pin_for_a_newer_python_gets_the_command_with_that_python(tmp_path, pin, python):
    write_files(tmp_path, {"main.py": "", "requirements.txt": f"lib=={pin}"})
    options = ProjectOptions(command="python main.py", python="3.10")
    plan = container_plan(tmp_path, DeployRequest("app", tmp_path, project=options))
    error = InvalidArgument(f"{IGNORED}\nERROR: No matching distribution found for lib=={pin}\nError: building")
    _explain(error, plan.build, "inputs", plan.options)
    commands = [line for line in str(error).splitlines() if line.startswith("  idunno deploy")]
    assert [line.rpartition("--python ")[2] for line in commands] == [python] * bool(python)

"""The Pythons that scripts/tools/pythons has installed."""

import json
import subprocess
from functools import cache
from pathlib import Path

from idunno.sandbox.host.environment import Environment, Interpreter

FOLDER = Path(__file__).parents[2] / ".venv-pythons"
_DESCRIBE = (
    "import json, os, platform, sys;"
    "print(json.dumps([platform.python_version(), os.path.realpath(sys.executable), sys.base_prefix]))"
)


def program(version):
    """That of its virtual environment."""
    return FOLDER / version / "bin/python"


@cache
def interpreter(version):
    return Interpreter(*json.loads(subprocess.check_output([program(version), "-c", _DESCRIBE])))


def environment(version, folder):
    """One with the packages in `folder`, to which its virtual environment lends the rest."""
    lent = FOLDER / version / f"lib/python{version}/site-packages"
    return Environment(folder, interpreter(version), str(lent), str(FOLDER / "bytecode"))

"""Whether this Python can run a node. The client also installs on those that cannot."""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec
from typing import Final

from idunno.base.errors import Incompatible
from idunno.base.installing.python import pip_command
from idunno.base.version import NODE_PYTHON

ENVIRONMENT: Final = f"~/idunno-env-{NODE_PYTHON}"
"""The one that the refusal offers. The manual's `~/idunno-env` may be the one that runs."""


def check_python() -> None:
    """Raises Incompatible without onnxruntime, which every model's process imports."""
    if find_spec("onnxruntime") is not None:
        return
    own = f"{sys.version_info.major}.{sys.version_info.minor}"
    if own == NODE_PYTHON:
        raise Incompatible(f"a node needs onnxruntime, which is not installed: run `{pip_command('onnxruntime')}`")
    steps = (
        pip_command("uv"),
        f"{shlex.quote(sys.executable)} -m uv venv --seed --python {NODE_PYTHON} {ENVIRONMENT}",
        f". {ENVIRONMENT}/bin/activate",
        "pip install .",
    )
    raise Incompatible(
        f"a node needs Python {NODE_PYTHON}, because idunno has no onnxruntime on Python {own}. "
        f"In idunno's repository, run `{' && '.join(steps)}`"
    )

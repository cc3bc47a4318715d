"""Additions to this Python environment."""

from __future__ import annotations

import os
import shlex
import sys


def python_command(*arguments: str) -> str:
    """A command of this Python that may write to its environment."""
    needs_root = sys.prefix != sys.base_prefix and os.stat(sys.prefix).st_uid == 0 and os.geteuid() != 0
    command = shlex.join([sys.executable, *arguments])
    return f"sudo {command}" if needs_root else command


def pip_command(requirement: str) -> str:
    """The command that adds a package to this environment, whichever is active in the shell."""
    return python_command("-m", "pip", "install", requirement)


def extra_command(extra: str) -> str:
    """The command that adds an extra. Another environment's pip would look for idunno on PyPI,
    where that name is not ours."""
    return pip_command(f"idunno[{extra}]")

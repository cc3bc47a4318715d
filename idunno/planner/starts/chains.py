"""Joins the steps of a start into one line for a shell, in which a failed step ends the start."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Final

from idunno.planner.starts.shell import Words

_AND: Final = " && "
_NEEDS_BASH: Final = re.compile(r"#|\[\[|\bsource ")
"""Platforms run bash, and a comment would hide the rest of the chain."""
_NEEDS_SUBSHELL: Final = re.compile(r"[;|]|(?<![&>])&(?!&)|(^|&& *)(cd|exec|exit|export)\b")
_HAS_ALTERNATIVES: Final = re.compile(r"[;|\n]|(?<![&>])&(?!&)")
"""A part of such a line would run after a failed step."""


def as_step(line: str, directory: str = "") -> str:
    """A platform's line, with one exit status and no effect on later steps. `directory`: where it
    runs, if not where they do."""
    line = line.strip()
    if _NEEDS_BASH.search(line):
        line = shlex.join(["bash", "-c", line])
    elif _NEEDS_SUBSHELL.search(line):
        line = f"( {line} )"
    return f"( cd {shlex.quote(directory)}{_AND}{line} )" if directory else line


def after_steps(steps: Sequence[str], command: Words) -> Words:
    """The command that runs `steps`, and then `command`."""
    if not steps:
        return command
    match command:
        case ("sh" | "bash" | "/bin/sh" | "/bin/bash" as shell, "-c", line):
            last = f"{{ {line}\n}}" if _HAS_ALTERNATIVES.search(line) else line
            return shell, "-c", _AND.join([*steps, last])
    return "/bin/sh", "-c", _AND.join([*steps, f"exec {shlex.join(command)}"])


def copied_command(directory: str, release: str, web: str) -> str:
    """The `--command` that release 0.7.0 printed for a Procfile in this directory."""
    moves = [f"cd {shlex.quote(directory)}"] if directory else []
    return _AND.join([*moves, *(as_step(line) for line in (release, web) if line)])

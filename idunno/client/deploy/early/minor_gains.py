"""Recognises a suggested container without which the project is likely to work all the same."""

from __future__ import annotations

from typing import Final

from idunno.models.findings import Gain, Kind
from idunno.planner.advice.attempts import Attempt
from idunno.planner.advice.whole_command import WholeCommand
from idunno.planner.starts.programs import system_packages

_COMPILERS: Final = frozenset(
    {"build-essential", "build-base", "gcc", "g++", "gfortran", "clang", "make", "cmake", "pkg-config"}
    | {"python3-dev", "libc-dev", "libc6-dev", "musl-dev"}
)


def has_minor_gains(command: WholeCommand, own: Attempt) -> bool:
    """Whether its container adds only another Python, or compilers, which wheels do not need."""
    gains = set(command.gains) - {Gain.PYTHON}
    if gains != {Gain.SYSTEM_PACKAGES}:
        return not gains
    if command.attempt.build is None or any(one.kind == Kind.BASE_IMAGE for one in own.findings):
        return False
    installed = {name for step in command.attempt.build.recipe.build_steps for name in system_packages(step)}
    return bool(installed) and installed <= _COMPILERS

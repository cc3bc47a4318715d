"""Compares a model's requirements.txt with the packages of this interpreter."""

from __future__ import annotations

from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

from idunno.models.kinds.run_files import RunFiles
from idunno.models.requirements import (
    CONSTRAINT,
    NO_DEPS,
    WHEELS,
    applies,
    split_hashes,
    wheel_of,
)
from idunno.models.requirements.lines import name_of


def differences(folder: Path) -> str:
    """What is missing, or has another release; "" if nothing. Raises InvalidArgument."""
    lines = RunFiles.in_folder(folder).requirements.lines
    return "; ".join(dict.fromkeys(_differences([line for line in lines if line != NO_DEPS and applies(line)])))


def _differences(lines: list[str]) -> Iterator[str]:
    for line in lines:
        if line.startswith(WHEELS):
            line = "==".join(wheel_of(line).split("-")[:2])
        wanted = Requirement(split_hashes(line.removeprefix(CONSTRAINT))[0])
        version = _installed(wanted.name)
        if version is None and not line.startswith(CONSTRAINT):
            yield f"{wanted.name}{wanted.specifier} is not installed"
        elif version is not None and not wanted.specifier.contains(version, prereleases=True):
            yield f"it needs {wanted.name}{wanted.specifier}, but {version} is installed"


def _installed(name: str) -> str | None:
    """A build without GPU code is the same library."""
    plain = name_of(name).removesuffix("-cpu")
    return next((one.version for each in (plain, f"{plain}-cpu") for one in metadata.distributions(name=each)), None)

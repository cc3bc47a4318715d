"""What a deployer says about a project."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True, slots=True)
class ProjectOptions:
    """The arguments of a deploy that change the files of its version."""

    web: str = ""
    """The app, as MODULE:NAME."""
    route: str = ""
    requirements: Path | None = None
    """The file that lists the packages."""
    relax: bool = False
    env: Mapping[str, str] = field(default_factory=dict)
    env_file: Path | None = None
    """Its values are secrets, so the file is never uploaded."""

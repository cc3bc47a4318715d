"""The project that a Dockerfile is written for, and what its deployer is told meanwhile."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from idunno.models.findings import Finding
from idunno.planner.dockerfiles.manifests import Manifest
from idunno.planner.projects.folder import Folder, joined
from idunno.planner.runs.options import ProjectOptions


@dataclass(frozen=True, slots=True)
class Project:
    """What each step reads. The steps add to `notes` and `findings`."""

    folder: Folder
    options: ProjectOptions
    manifest: Manifest
    context: Mapping[str, int]
    """The size of each file that the build gets."""
    notes: list[str] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)

    def warn(self, text: str) -> None:
        self.findings.append(Finding.plain(text))

    def name_of(self, path: Path) -> str:
        return joined(Path(os.path.relpath(path, self.folder.root)).as_posix())

    def has_folder(self, name: str) -> bool:
        return not name or any(one.startswith(f"{name}/") for one in self.context)

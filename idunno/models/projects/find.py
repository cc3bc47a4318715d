"""Finds what to serve in a path, and applies the deployer's options."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import msgspec

from idunno.models.kinds import FoundModel, find_model
from idunno.models.kinds.files import files_in, made_file
from idunno.models.kinds.folders import ENTRY
from idunno.models.kinds.launch import Launch
from idunno.models.kinds.repositories import Choices
from idunno.models.projects.options import ProjectOptions


def find_project(path: Path, api: str, choices: Choices, options: ProjectOptions) -> FoundModel:
    """Raises InvalidArgument, OSError."""
    found = FoundModel("web", files_in(path)) if options.web else find_model(path, api, choices)
    return _with_launch(found, Launch(options.web, options.route, env=dict(options.env)))


def _with_launch(found: FoundModel, launch: Launch) -> FoundModel:
    if launch == Launch():  # so the files stay those that earlier releases sent
        return found
    files = {file.name: file for file in found.files}
    entry = json.loads(files[ENTRY].content) if ENTRY in files else {"entry": "", "api": ""}
    files[ENTRY] = made_file(
        ENTRY, json.dumps(entry | {"launch": msgspec.to_builtins(launch, order="sorted")}).encode()
    )
    return replace(found, files=list(files.values()), machine_version=8)

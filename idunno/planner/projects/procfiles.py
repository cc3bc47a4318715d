"""Finds the Procfile whose `release` belongs to an app."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence

from idunno.planner.projects.commands import recipes_in
from idunno.planner.projects.folder import Folder
from idunno.planner.starts.recipes import Recipe


def procfile_in(folder: Folder, places: Sequence[str]) -> Recipe | None:
    """That of the first of these folders that has one."""
    procfiles = [one for one in recipes_in(folder) if posixpath.basename(one.source).lower() == "procfile"]
    return next((one for place in places for one in procfiles if posixpath.dirname(one.source) == place), None)

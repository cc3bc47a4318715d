"""The variables that a deploy gives its app, for reading the app's code."""

from __future__ import annotations

from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.code_paths import UNKNOWN
from idunno.planner.runs.env_files import read_env_file
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.supplied import names_in


def environment_of(options: ProjectOptions, env_file: Path | None) -> dict[str, str]:
    """A secret's value is UNKNOWN. Raises OSError."""
    secrets = dict.fromkeys((*options.access.secret_names, *options.config.secrets), UNKNOWN)
    return {**secrets, **(_in_env_file(env_file) if env_file else {}), **options.variables}


def _in_env_file(path: Path) -> dict[str, str]:
    try:
        return read_env_file(path)
    except InvalidArgument:  # a deploy with that file reports it
        return dict.fromkeys(names_in(path), UNKNOWN)

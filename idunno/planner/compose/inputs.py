"""The variables that a deploy gives to Compose's interpolation."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field

from idunno.base.ids import without_login
from idunno.planner.compose.values import Origin, Value
from idunno.planner.runs.env_files import read_env_file
from idunno.planner.runs.options import ProjectOptions


@dataclass(frozen=True, slots=True)
class Inputs:
    """All that Compose's reader knows beside the project's files."""

    variables: Mapping[str, Value] = field(default_factory=dict, hash=False)
    deferred: tuple[str, ...] = ()  # the running app gets these from the cluster
    env_file: str = ""  # the real path of `--env-file`


def inputs_of(options: ProjectOptions) -> Inputs:
    """Flags win over settings, and those over the shell. Raises InvalidArgument, OSError."""
    in_file = read_env_file(options.env_file) if options.env_file and options.env_file.is_file() else {}
    shell = without_login() if options.is_local else {}
    sources = (
        (Origin.SHELL, shell),
        (Origin.OPTION, options.config.env),
        (Origin.GIVEN_FILE, in_file),
        (Origin.OPTION, options.env),
    )
    variables = {
        name: Value.of_variable(name, text, origin) for origin, values in sources for name, text in values.items()
    }
    variables["PWD"] = Value.literal(".")  # `up` runs in the project, wherever `deploy` does
    # A pipe can be read only once, and the deploy has done that.
    of_cluster = {*options.config.env, *options.config.secrets, *options.access.env_file} - {*in_file, *options.env}
    env_file = os.path.realpath(options.env_file) if options.env_file else ""
    return Inputs(variables, (*sorted(of_cluster), *options.access.secrets), env_file)

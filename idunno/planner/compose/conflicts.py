"""Where `--env-file` gives a service other values than plain `up` does.

The flag means the same with and without Compose, so these values stay, and get a warning."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterator
from pathlib import Path

from idunno.base.text import some_of
from idunno.planner.compose.inputs import Inputs
from idunno.planner.compose.loading import Loader
from idunno.planner.compose.services import Service, values_in
from idunno.planner.compose.values import Origin, Unreadable, lookup, names_used_by


def env_file_conflicts(root: Path, directory: str, service: Service, inputs: Inputs) -> Iterator[str]:
    """The warnings, which have only names. `directory`: that of the Compose file."""
    given = {
        name: value.text
        for name, value in inputs.variables.items()
        if value.names(Origin.GIVEN_FILE) and name not in inputs.deferred
    }
    own = {name: value.text for name, value in service.environment.items() if not value.names(Origin.GIVEN_FILE)}
    if names := [name for name in given if name in own and own[name] != given[name]]:
        how = "to keep Compose's value, add `--env`, or remove it from the file"
        yield f"`--env-file` overrides {some_of(names)} of `environment`: {how}"

    default = posixpath.join(directory, ".env")
    files = [default, *(one.text for one in service.env_files)]
    file = next((one for one in files if os.path.realpath(root / one) == inputs.env_file), None)
    if file is None:  # `up` does not read it
        return
    loader = Loader(root, {name: value for name, value in inputs.variables.items() if name not in given})
    try:
        plain = loader.variables_at(directory)
        in_file = plain if file == default else loader.variables_of(file, plain)
    except Unreadable:  # the flag takes more files than the loader does
        yield "`--env-file` is read in python-dotenv's syntax, and cannot be compared with what Compose reads"
        return

    if names := [name for name in given if name in in_file and in_file[name].text != given[name]]:
        how = "write a reference as `${NAME}`, and a literal value in single quotes"
        yield f"`--env-file` reads {some_of(names)} differently from Compose: {how}"
    used = names_used_by([*values_in(service.definition), *service.environment.values()])
    used.update(names_used_by(service.build.arguments.values()) if service.build else ())
    names = [name for name in given if name in used and lookup(name, plain).text != given[name]]
    if names and file != default:
        how = "give it the same value in .env, or add `--env`"
        yield f"{some_of(names)} is interpolated from `--env-file`, but Compose uses no `env_file` for that: {how}"

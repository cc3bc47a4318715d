"""Reads the Python of the serving version's image, so that another client does not change it."""

from __future__ import annotations

import re
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import Base, log
from idunno.client.files.files import read_file
from idunno.client.serving.stored import serving_version, stored_run_files
from idunno.models.images.paths import config_path
from idunno.planner.runs.options import recorded_options
from idunno.scheduler.api.applications import StoredModel

_IN_CONFIG: Final = re.compile(rb'(?:"PYTHON_VERSION=|FROM [\w./]*python:)(3\.[0-9]{1,2})\b')
"""The official images set that variable, and Podman names the base in an image's history."""
_VERSION: Final = re.compile(r"3\.[0-9]{1,2}\b")


async def serving_python(client: Base, model: str, *, ends_flags: bool) -> str:
    """Such as "3.12", or "". A version that has failed to start passes none on, since its Python
    may be the cause. `ends_flags`: nor does one that has it from `--python`."""
    serving = await serving_version(client, model)
    if serving is None or not serving.needs.container or serving.has_failed_to_start:
        return ""
    try:
        return await _python_of(client, serving, ends_flags=ends_flags)
    except IdunnoError as error:  # this deploy replaces files that are lost
        log.warning(f"the Python of version {serving.settings.version} cannot be read ({error}), so it may change")
        return ""


async def _python_of(client: Base, serving: StoredModel, *, ends_flags: bool) -> str:
    container = (await stored_run_files(client, serving)).launch.container
    if container is None or (ends_flags and recorded_options(container).python):
        return ""
    if recorded := _VERSION.match(container.python):
        return recorded[0]
    file = next((file for file in serving.private_files if file.path == config_path(container.image)), None)
    found = file and _IN_CONFIG.search(await read_file(client, file.name, client._deadline(), file.version))
    return found[1].decode() if found else ""

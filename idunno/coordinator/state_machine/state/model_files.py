"""The block ids of a large image exceed a log entry, so its deploy leaves them to the namespace."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from idunno.coordinator.state_machine.schema.names import is_private
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.coordinator.state_machine.state.namespace import Namespace
from idunno.models.images.config import LARGE_IMAGES_SINCE

LOGGED_BLOCKS_MAX: Final = 4_000
"""They take 330 kB of an entry's 512 KiB."""


def logged_files(files: tuple[ModelFile, ...], machine_version: int) -> tuple[ModelFile, ...]:
    """For the command. Only the deployer can have stored a private file."""
    if machine_version < LARGE_IMAGES_SINCE or sum(len(file.blocks) for file in files) <= LOGGED_BLOCKS_MAX:
        return files
    return tuple(replace(file, blocks=()) if is_private(file.name) else file for file in files)


def with_blocks(file: ModelFile, namespace: Namespace) -> ModelFile:
    """A file of the command, for the version's record. Raises NotFound."""
    if file.blocks or not is_private(file.name):
        return file
    return replace(file, blocks=namespace.version(file.name, file.version).blocks)

# Checks of a model's kind, settings and files. They run before the registry changes anything.
from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, InvalidArgument
from idunno.base.ids import check_label
from idunno.coordinator.state_machine.schema.commands import (
    Configure,
    Deploy,
)
from idunno.coordinator.state_machine.schema.names import is_private
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    ModelFile,
    ModelRecord,
)
from idunno.coordinator.state_machine.state.namespace import Namespace
from idunno.models.images.config import LARGE_IMAGES_SINCE

MODEL_FILES_MAX: Final = 1_000
LOGGED_BLOCKS_MAX: Final = 4_000
"""Of one deploy. Their ids take 330 kB of a log entry's 512 KiB."""
BATCH_SIZE_MAX: Final = 1_000_000
WEIGHT_MAX: Final = 1_000_000  # thousandths: a thousand times the default


def check_kind(kind: str, machine_version: int) -> None:
    """Accept any short label. Only the leader and the workers can say which kinds they serve,
    because their releases may differ."""
    check_label("kind of model", kind)
    if machine_version < 5 and kind != "onnx":
        raise InvalidArgument(
            f"a model of kind {kind} needs state machine version 5, but the cluster has "
            f"{machine_version}: `idunno upgrade` raises it"
        )


def check_rollout(model: str, percent: int, serving: ModelRecord | None, machine_version: int) -> None:
    check_range("the share of a canary in percent", percent, 0, 99)
    if machine_version < 5:
        raise Conflict(f"state machine version {machine_version} has no canaries or shadows: run `idunno upgrade`")
    if serving is None or serving.before == NEVER_SERVED:
        raise Conflict(f"no version of {model} serves, beside which another could be tried: deploy one first")


def check_settings(command: Deploy | Configure) -> None:
    check_range("workers", command.workers_wanted, 0, 10_000)
    check_range("batch size", command.batch_size, 0, BATCH_SIZE_MAX)
    check_range("weight in thousandths", command.weight, 1, WEIGHT_MAX)
    check_range("least workers", command.workers_min, 0, 10_000)
    check_range("most workers", command.workers_max, 0, 10_000)
    if command.workers_max and command.workers_min > command.workers_max:
        raise InvalidArgument(f"at least {command.workers_min} and at most {command.workers_max} workers is impossible")


def check_range(what: str, value: int, low: int, high: int) -> None:
    if not low <= value <= high:
        raise InvalidArgument(f"{what} is {value}: it must be {low} to {high}")


def logged_files(files: tuple[ModelFile, ...]) -> tuple[ModelFile, ...]:
    """For the command. The block ids of a large image exceed a log entry, so they are left to the
    namespace, where only the deployer can have stored a private file."""
    if sum(len(file.blocks) for file in files) <= LOGGED_BLOCKS_MAX:
        return files
    return tuple(replace(file, blocks=()) if is_private(file.name) else file for file in files)


def _with_blocks(file: ModelFile, namespace: Namespace) -> ModelFile:
    if file.blocks or not is_private(file.name):
        return file
    return replace(file, blocks=namespace.version(file.name, file.version).blocks)


def checked_files(command: Deploy, namespace: Namespace, machine_version: int) -> tuple[ModelFile, ...]:
    """For the version's record."""
    if not 1 <= len(command.files) <= MODEL_FILES_MAX:
        raise InvalidArgument(f"a model has 1 to {MODEL_FILES_MAX} files, {command.model} has {len(command.files)}")
    if len({file.path for file in command.files}) != len(command.files):
        raise InvalidArgument(f"two files of model {command.model} have the same path")
    files = command.files
    if machine_version >= LARGE_IMAGES_SINCE:
        files = tuple(_with_blocks(file, namespace) for file in files)
    for file in files:
        stored = namespace.version(file.name, file.version)
        if stored.blocks != file.blocks or stored.size != file.size:
            raise Conflict(
                f"{file.name} version {file.version} does not hold the blocks that the deploy of {command.model} names"
            )
    return files

# Has a worker convert the files of a model before they are deployed
# (docs/internals/decisions/0076-projects-and-packages.md).
from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from idunno.base.errors import Cancelled, DeadlineExceeded, IdunnoError, ModelFailed
from idunno.client.connection.base import TRANSFER_S, Base, Deadline, new_request
from idunno.client.files.files import discard
from idunno.client.files.transfer import several
from idunno.client.serving.model_files import put_model
from idunno.features.training.api import (
    CANCEL_TRAINING,
    CONVERSION,
    CONVERSION_S,
    CONVERT,
    ENDED,
    GET_TRAINING,
    CancelTraining,
    GetTraining,
    Train,
)
from idunno.features.training.core import Lines
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import REQUIREMENTS, made_file
from idunno.models.kinds.repositories import Conversion
from idunno.scheduler.api.calls import FileVersion

CANCEL_S: Final = 3.0
"""Short, because the user has pressed Ctrl-C. A conversion that is not cancelled ends by itself."""


async def convert(
    client: Base, model: str, conversion: Conversion, files: Sequence[FileVersion], report: Callable[[str], None]
) -> list[FileVersion]:
    """The files to deploy in place of the stored `files`. Those that are no longer needed are
    deleted, and all if this raises."""
    deadline, name = client._deadline(TRANSFER_S), CONVERSION + new_request()
    listed = made_file(REQUIREMENTS, "\n".join([*conversion.requirements, ""]).encode())
    unneeded = list(files)
    report(f"{model}: {conversion.why}")
    try:
        own = await put_model(client, model, name, FoundModel("", [listed]), deadline, None)
        unneeded += own
        given = [*own, *(file for file in files if file.path != REQUIREMENTS)]
        await client._call(CONVERT, Train(name, model, conversion.function, given, CONVERSION_S), deadline)
        made = await _converted(client, name, conversion, deadline, report)
        gone = {*conversion.replaces, *(file.path for file in made)}
        unneeded = [file for file in files if file.path in gone]
        return [*(file for file in files if file.path not in gone), *made]
    except BaseException:
        with suppress(IdunnoError):  # the first error matters more
            await client._call(CANCEL_TRAINING, CancelTraining(name), Deadline(CANCEL_S, CANCEL_S))
        raise
    finally:
        await several((0, partial(discard, client, file.name)) for file in unneeded)


async def _converted(
    client: Base, name: str, conversion: Conversion, deadline: Deadline, report: Callable[[str], None]
) -> list[FileVersion]:
    # A failure is raised, and need not be reported too.
    reader = Lines(lambda line: None if line.startswith("ERROR: ") else report(line), "conversion")
    while True:
        response = await client._poll(
            GET_TRAINING, lambda wait_s: GetTraining(name, reader.attempt, reader.offset, wait_s), deadline
        )
        if response is None:
            raise DeadlineExceeded(f"{conversion.why} did not end within {deadline.total_s:g} s: deploy it again")
        info = response.info
        reader.update(info, response.printed)
        if info.state == "success":
            if not info.attempt:
                report(f"{info.model}: the result of an earlier deploy of the same files is used")
            return response.made
        if info.state in ENDED:
            raise (ModelFailed if info.state == "failed" else Cancelled)(f"{info.model} is not deployed: {info.reason}")
        if info.state == "running":  # a worker has limits of its own
            deadline.renew_default()

# Client methods that have a worker train a model.
from __future__ import annotations

import asyncio
import logging
import os
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from idunno.base.errors import (
    Cancelled,
    Conflict,
    DeadlineExceeded,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    PermissionDenied,
)
from idunno.base.ids import begun_by, check_label
from idunno.base.text import document_text, some_of
from idunno.client.connection.base import TRANSFER_S, Base, new_request
from idunno.client.serving.model_files import confirm_taking, discard_model, put_model
from idunno.features.config.client import config_for_deploy
from idunno.features.training.api import (
    CANCEL_TRAINING,
    ENDED,
    FILES_MAX,
    GET_TRAINING,
    PREFIX,
    TRAIN,
    TRAININGS,
    CancelTraining,
    GetTraining,
    ListTrainings,
    Train,
    TrainingInfo,
)
from idunno.features.training.core import Lines
from idunno.models import requirements as requirements_txt
from idunno.models.hosted.web import WEB
from idunno.scheduler.api.calls import JOB_ID_CHARS

if TYPE_CHECKING:
    from idunno.models.kinds.interface import ModelFile

PATIENCE_S: Final = 300.0
"""How long the cluster may be silent while a client follows a training."""

log = logging.getLogger("idunno.client")


class Trainings(Base):
    async def train(
        self,
        model: str,
        script: str | os.PathLike[str],
        *,
        requirements: str | os.PathLike[str] | None = None,
        python: str = "",
        data: str | os.PathLike[str] | Iterable[str | os.PathLike[str]] = (),
        time_limit_s: float = 0.0,
        keep_owner: bool = False,
        yes: bool = False,
        wait: bool = True,
        sent: Callable[[int, int], None] | None = None,
        lines: Callable[[str], None] | None = None,
    ) -> TrainingInfo:
        """Run the local Python `script` on a worker, and deploy what it writes as `model`.

        The files and folders of `data` are put next to the script under their own names. The script
        must write a file or folder called `model`. `requirements` is the path of its
        requirements.txt, `python` is as in `deploy`, and `time_limit_s` stops it after that long
        (0: no limit). `sent(done, total)` is called with the bytes uploaded. With `wait`, this then
        calls `follow_training` with `lines`. `keep_owner` and `yes` are as in `deploy`. Raises
        InvalidArgument, OSError, and Conflict, always if `model` is a web app.

        >>> await cluster.train("iris", "train.py", requirements="needs.txt", data="iris.csv")
        """
        from idunno.features.config.client.lasting import keep_for_name
        from idunno.models.kinds import FoundModel
        from idunno.models.requirements.python_choice import CHOICE_SINCE

        deadline = self._deadline(TRANSFER_S)
        check_label("model", model)
        paths = [Path(one) for one in ([data] if isinstance(data, str | os.PathLike) else data)]
        given = await asyncio.to_thread(_given, Path(script), Path(requirements) if requirements else None, paths)
        given = await asyncio.to_thread(_with_python, given, Path(script), python)
        if python:
            await self._check_upgraded(CHOICE_SINCE, "`--python`")
        await _check_trainable(self, model)
        await confirm_taking(self, model, yes=yes or keep_owner)
        await keep_for_name(self, model)
        training = PREFIX + new_request()
        files = await put_model(self, model, training, FoundModel("", given), deadline, sent)
        try:
            info = await self._call(
                TRAIN, Train(training, model, given[0].name, files, time_limit_s, keep_owner, yes), deadline
            )
        except IdunnoError as error:
            await discard_model(self, files, error)
            raise
        return await self.follow_training(info.training, lines=lines) if wait else info

    async def follow_training(self, training: str, *, lines: Callable[[str], None] | None = None) -> TrainingInfo:
        """Wait until the model of a training is deployed.

        `lines` is called with each line that the script prints; by default they go to the log.
        Raises ModelFailed (with the script's last lines), Cancelled, NotFound, DeadlineExceeded
        (the training keeps running).

        >>> (await cluster.follow_training("train-3f0c2a9e", lines=print)).version
        """
        training = await self._whole_training(training)
        deadline, reader = self._deadline(PATIENCE_S), Lines(lines or log.info)
        while True:
            response = await self._poll(
                GET_TRAINING, lambda wait_s: GetTraining(training, reader.attempt, reader.offset, wait_s), deadline
            )
            if response is None:
                raise DeadlineExceeded(f"the training keeps running: follow it with `idunno trainings {training}`")
            deadline.renew_default()
            info = response.info
            reader.update(info, response.printed)
            if info.state == "success":
                return info
            if info.state in ENDED:
                raise (ModelFailed if info.state == "failed" else Cancelled)(
                    f"{info.model} is not trained: {info.reason}"
                )

    async def training(self, training: str) -> TrainingInfo:
        """Return the state of a training. Raises NotFound.

        >>> (await cluster.training("train-3f0c2a9e")).state
        """
        return (await self._call(GET_TRAINING, GetTraining(await self._whole_training(training)))).info

    async def trainings(self, *, own: bool = False) -> list[TrainingInfo]:
        """List your trainings, the oldest first. Admins and readers see all, unless `own`.

        >>> [row.model for row in await cluster.trainings() if row.state == "running"]
        """
        return (await self._call(TRAININGS, ListTrainings(own))).trainings

    async def cancel_training(self, training: str) -> TrainingInfo:
        """Stop a training. Raises NotFound, Conflict (its model is being deployed).

        >>> await cluster.cancel_training("train-3f0c2a9e")
        """
        return await self._call(CANCEL_TRAINING, CancelTraining(await self._whole_training(training)))

    async def _whole_training(self, training: str) -> str:
        """The id that begins with `training`, because `idunno jobs` shortens ids on a terminal."""
        if not training.startswith(PREFIX) or len(training) >= len(PREFIX) + JOB_ID_CHARS:
            return training
        known = [one.training.removeprefix(PREFIX) for one in await self.trainings()]
        found = begun_by(training.removeprefix(PREFIX), known, "training")
        return training if found is None else PREFIX + found


async def _check_trainable(client: Base, model: str) -> None:
    """Refuses a name that is stopped, is or becomes a web app, or has secrets or ports. The
    scheduler would do so only after the training. Raises Conflict, PermissionDenied."""
    from idunno.scheduler.api.applications import STORED_MODEL, ByVersion  # it would slow every command

    has_access = (await config_for_deploy(client, model)).config.has_access
    with suppress(NotFound):  # the name is new, or its rollout has just ended
        stored = await client._call(STORED_MODEL, ByVersion(model))
        has_access |= bool(stored.access)
        if stored.runtime != WEB and stored.history.coming:
            stored = await client._call(STORED_MODEL, ByVersion(model, stored.history.coming))
        if stored.runtime == WEB:
            raise Conflict(f"{model} is a web app, and `train` deploys only a model: train under another name")
    if has_access:
        raise PermissionDenied(f"{model} has links, secrets or ports, which no training gets: use `idunno deploy`")


def _with_python(files: list[ModelFile], script: Path, python: str) -> list[ModelFile]:
    """The files with the Python that is given, or declared beside the script. Without requirements,
    the script has the worker's packages, which are for the worker's Python. Raises as `_given`."""
    from idunno.models.known import pythons
    from idunno.planner.packages.own_python import choice_for, with_choice

    has_packages = any(file.name == requirements_txt.NAME for file in files)
    beside = (path for path in map(script.with_name, pythons.PATTERNS) if has_packages and path.is_file())
    declared = {
        path.name: pythons.declared_in(path.name, document_text(path.read_bytes(), "replace")) for path in beside
    }
    return with_choice(files, choice_for(python, files, declared))


def _given(script: Path, requirements: Path | None, data: list[Path]) -> list[ModelFile]:
    """The files of a training, the script first. Raises InvalidArgument, OSError."""
    from idunno.models.kinds.files import model_file

    if script.is_dir() or script.suffix == ".ipynb":
        raise InvalidArgument(f"{script} is not a Python script: give a .py file")
    files = [model_file(script, script.name)]
    if requirements is not None:
        requirements_txt.read_requirements(requirements.read_bytes())
        files.append(model_file(requirements, requirements_txt.NAME))
        wheels = sorted((requirements.parent / requirements_txt.WHEELS).glob("*.whl"))
        files += [model_file(wheel, requirements_txt.WHEELS + wheel.name) for wheel in wheels]
    for path in data:
        name = Path(os.path.abspath(path)).name
        files += _data_in(path, name) if path.is_dir() else [model_file(path, name)]
    # `--data *` names the script and the requirements again.
    files = list({(file.name, file.path and file.path.resolve()): file for file in files}.values())
    name, count = Counter(file.name for file in files).most_common(1)[0]
    if count > 1:
        raise InvalidArgument(f"{count} files are called {name}: rename one, or give the folders that they are in")
    if len(files) > FILES_MAX:
        raise InvalidArgument(f"a training has {FILES_MAX} files at most, not {len(files)}: put the data into a zip")
    return files


def _data_in(folder: Path, name: str) -> list[ModelFile]:
    """Its owner has named it as data, so what Git ignores is sent too. Raises as `_given`."""
    from idunno.models.kinds.files import files_in
    from idunno.planner.projects.private_files import credentials_among

    files = {file.name.removeprefix(f"{name}/"): file for file in files_in(folder, f"{name}/")}
    if private := sorted(credentials_among(folder, {one: folder / one for one in files})):
        log.warning(
            "left out of %s as credentials: %s; `!PATH` in its .idunnoignore sends one", folder, some_of(private)
        )
    return [file for one, file in files.items() if one not in private]

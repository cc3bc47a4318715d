# Has a model answer a few rows at once, without a job.
from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded, IdunnoError, InvalidArgument, NotFound, TooLarge
from idunno.base.structs import AsDataclass
from idunno.client.connection.base import Deadline
from idunno.client.serving.applications import Applications
from idunno.client.serving.job_input import stored_name
from idunno.client.serving.python_input import open_path, open_value
from idunno.models.signature import Signature
from idunno.scheduler.api.calls import GET_MODEL, PREDICT, GetModel, PredictFile
from idunno.scheduler.api.calls import Prediction as Predicted
from idunno.wire.attempts import Attempts, may_pass
from idunno.wire.calls import BODY_BYTES_MAX

BYTES_MAX: Final = 64 * 1024 * 1024
"""What a node takes at once. `infer` is made for more."""


class Prediction(msgspec.Struct, AsDataclass, frozen=True):
    """A model's answer to a few rows."""

    model: str
    version: int
    outputs: list[Any]
    """One for each row, as in the results of a job."""
    note: str = ""
    """What had to be guessed to read the rows, if anything had."""
    variants: list[str] = []
    """Of an application or a trial: the models that have answered, each as NAME@VERSION."""
    default: str = ""
    """Why the outputs are an application's default. "": they are not."""
    request: str = ""
    """Its id, for `trace`."""


class Predictions(Applications):
    async def predict(self, model: str, data: Any, *, version: int = 0) -> Prediction:
        """Have the model or application answer `data` at once, without a job.

        `data` is one row or a list of rows (numbers, text, lists, dicts), or what `infer` takes:
        the path of a picture or another file, an array, a table, a picture, a list of pictures.
        It may have 4,096 rows and 64 MiB. `version` is the one that must serve; 0 means any.
        Raises NotFound, NotReady, InvalidArgument, TooLarge, ModelFailed, OSError.

        >>> (await cluster.predict("digits", "seven.png")).outputs[0]["label"]
        >>> (await cluster.predict("iris", [5.1, 3.5, 1.4, 0.2])).outputs
        """
        deadline = self._deadline()
        content, kind = await self._content(model, data, deadline)
        if len(content) > BYTES_MAX:
            raise TooLarge(f"the input has {len(content)} bytes, and may have {BYTES_MAX}: use `infer` for it")
        request = PredictFile(model, version, kind, os.environ.get("TRACEPARENT", "").strip(), self._timeout_s is None)
        done, lines = await self._insist(request, content, deadline)
        if done.needs_s:
            done, lines = await self._insist(replace(request, may_wait=False), content, self._deadline(done.needs_s))
        outputs = [msgspec.json.decode(line) for line in lines.splitlines()]
        return Prediction(done.model, done.version, outputs, done.note, done.variants, done.default, done.request)

    async def _insist(self, request: PredictFile, content: bytes, deadline: Deadline) -> tuple[Predicted, bytearray]:
        attempts = Attempts(PREDICT.name, deadline.left_s, changes=False)
        async for left_s in attempts:
            try:
                return await self._predict(request, content, left_s)
            except IdunnoError as error:
                # Near the end a node says what the request waited for. Another try would hide it.
                attempts.failed(error, passes=may_pass(error) and not isinstance(error, DeadlineExceeded))
        raise attempts.late()

    async def _predict(self, request: PredictFile, content: bytes, timeout_s: float) -> tuple[Predicted, bytearray]:
        view, answer = memoryview(content), bytearray()
        async with self.session.open(PREDICT, request, timeout_s=timeout_s) as stream:
            for at in range(0, len(view), BODY_BYTES_MAX):
                await stream.send(view[at : at + BODY_BYTES_MAX])
            await stream.end()
            while (item := await stream.receive()) is not None:
                answer += item.body
            return await stream.answer(), answer

    async def _content(self, model: str, data: Any, deadline: Deadline) -> tuple[bytes, str]:
        """`data` as a file, and its kind."""
        if stored_name(data) is not None:
            raise InvalidArgument(f"{data} is stored in the cluster: use `infer` for it, or fetch it first")
        if isinstance(data, (str, os.PathLike)):
            try:
                return await asyncio.to_thread(_read, Path(data))
            except InvalidArgument:
                if not await self._takes_files(await self._ask(GET_MODEL, GetModel(model), deadline), deadline):
                    raise
                return await asyncio.to_thread(_read, Path(data), any_files=True)
        if _is_json(data):
            return msgspec.json.encode(data), "json"
        signature = await self._first_signature(model, deadline)
        file, kind = await asyncio.to_thread(open_value, data, signature)
        with file:
            return await asyncio.to_thread(file.read), kind

    async def _first_signature(self, name: str, deadline: Deadline) -> Signature | None:
        """Of the model, or of the first one that the application asks."""
        try:
            info = await self._ask(GET_MODEL, GetModel(name), deadline)
        except NotFound:
            variants = [variant for found in await self.applications(name) for variant in found.variants()]
            if not variants:
                raise
            info = await self._ask(GET_MODEL, GetModel(variants[0].model), deadline)
        return await self._stored_signature(info, deadline)


def _read(path: Path, *, any_files: bool = False) -> tuple[bytes, str]:
    file, kind = open_path(path, any_files=any_files)
    with file:
        return file.read(), kind


def _is_json(data: Any) -> bool:
    """Whether `data` is a row, or rows, of plain values. A list of texts may be one of paths."""
    if isinstance(data, dict):
        return all(isinstance(name, str) and (isinstance(part, str) or _is_json(part)) for name, part in data.items())
    if isinstance(data, list):
        return all(map(_is_json, data))
    return data is None or type(data) in (int, float, bool)

# Client methods for online predictions: a few rows at once, or one input as a stream.
from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded, IdunnoError, Incompatible, InvalidArgument, NotFound, TooLarge
from idunno.base.structs import AsDataclass
from idunno.client.connection.base import Deadline
from idunno.client.serving.applications import Applications
from idunno.client.serving.job_input import stored_name
from idunno.client.serving.python_input import open_path, open_value
from idunno.models.signature import Signature
from idunno.scheduler.api.calls import CHUNK_NOTE, GET_MODEL, PREDICT, GetModel, PredictFile
from idunno.scheduler.api.calls import Prediction as Predicted
from idunno.wire.attempts import Attempts, may_pass
from idunno.wire.calls import BODY_BYTES_MAX, Item, Stream

BYTES_MAX: Final = 64 * 1024 * 1024
"""What a node takes at once. `infer` is made for more."""
STREAM_S: Final = 24 * 3600.0
"""For a whole stream. The client's timeout is for each chunk."""
REPORT_S: Final = 3.0
"""After a chunk's timeout, the node has this long to report what the request waited for."""


class Prediction(msgspec.Struct, AsDataclass, frozen=True):
    """A model's predictions for a few rows."""

    model: str
    version: int
    outputs: list[Any]
    """One for each row, as in the results of a job."""
    note: str = ""
    """What had to be guessed to read the rows, if anything had."""
    variants: list[str] = []
    """Of an application or a rollout: the models that served it, each as NAME@VERSION."""
    default: str = ""
    """Why the outputs are an application's default. "": they are not."""
    request: str = ""
    """Its id, for `trace`."""


class Predictions(Applications):
    async def predict(
        self, model: str, data: Any, *, version: int = 0, on_chunk: Callable[[Any], object] | None = None
    ) -> Prediction:
        """Get the predictions of a model or application for `data` at once, without a job.

        `data` is one row or a list of rows (numbers, strings, lists, dicts), or what `infer` takes:
        the path of an image or another file, an array, a table, an image, a list of images.
        It may have 4,096 rows and 64 MiB. `version` is the one that must serve; 0 means any.
        If `on_chunk` is given, the model streams and `data` is one input, then `on_chunk` gets each
        chunk as it arrives, and `outputs` is empty.
        Raises NotFound, NotReady, InvalidArgument, TooLarge, ModelFailed, OSError.

        >>> (await cluster.predict("digits", "seven.png")).outputs[0]["label"]
        >>> (await cluster.predict("iris", [5.1, 3.5, 1.4, 0.2])).outputs
        """
        deadline = self._deadline()
        content, kind = await self._content(model, data, deadline)
        request = PredictFile(model, version, kind, streaming="no" if on_chunk is None else "preferred")
        async with aclosing(self._responses(request, content, deadline)) as responses:
            async for response in responses:
                if isinstance(response, Prediction):
                    return response
                assert on_chunk is not None
                on_chunk(response)
        raise AssertionError("the last response is a Prediction")

    async def stream(self, model: str, data: Any, *, version: int = 0) -> AsyncGenerator[Any, None]:
        """Yield the chunks of a model's output for one input, as the model produces them.

        `data` is what `predict` takes, except that a string is always the input itself: give a file
        as a `pathlib.Path`. The timeout is for each chunk. Closing the iterator stops the model's
        work. If the stream breaks, the iterator raises after the chunks that have arrived.
        Raises InvalidArgument if the model does not stream, and what `predict` raises.

        >>> async for chunk in cluster.stream("writer", "Once upon a time"):
        ...     print(chunk, end="")
        """
        deadline = self._deadline()
        if isinstance(data, str):
            content, kind = msgspec.json.encode([data]), "json"
        else:
            content, kind = await self._content(model, data, deadline)
        request = PredictFile(model, version, kind, streaming="required")
        async with aclosing(self._responses(request, content, deadline)) as responses:
            async for response in responses:
                if not isinstance(response, Prediction):
                    yield response
                elif response.outputs:
                    raise Incompatible("this node runs an earlier release, which cannot stream: upgrade it")

    async def _responses(self, request: PredictFile, content: bytes, deadline: Deadline) -> AsyncGenerator[Any, None]:
        """The chunks, if any, and then the Prediction."""
        if len(content) > BYTES_MAX:
            raise TooLarge(f"the input has {len(content)} bytes, and may have {BYTES_MAX}: use `infer` for it")
        traceparent = os.environ.get("TRACEPARENT", "").strip()
        request = replace(request, traceparent=traceparent, may_wait=self._timeout_s is None)
        async with AsyncExitStack() as call:
            stream, item, lines = await self._begin(call, request, content, deadline)
            if item is None and (needs_s := (await stream.response()).needs_s):
                deadline = self._deadline(needs_s)
                stream, item, lines = await self._begin(call, replace(request, may_wait=False), content, deadline)
            while item is not None:
                lines += item.body
                if lines.endswith(b"\n"):
                    yield msgspec.json.decode(lines)
                    lines.clear()
                item = await _receive(stream, deadline.total_s)
            done = await stream.response()
        outputs = [msgspec.json.decode(line) for line in lines.splitlines()]
        yield Prediction(done.model, done.version, outputs, done.note, done.variants, done.default, done.request)

    async def _begin(
        self, call: AsyncExitStack, request: PredictFile, content: bytes, deadline: Deadline
    ) -> tuple[Stream[Predicted], Item | None, bytearray]:
        """Send the request until a stream has begun, or an ordinary response is complete. Returns
        the open call, which `call` closes, and the first item of the one or the lines of the
        other."""
        attempts, view = Attempts(PREDICT.name, deadline.left_s, changes=False), memoryview(content)
        async for left_s in attempts:
            timeout_s = left_s if request.streaming == "no" else STREAM_S
            try:
                async with AsyncExitStack() as attempt:
                    opened = self.session.open(PREDICT, replace(request, step_s=left_s), timeout_s=timeout_s)
                    stream = await attempt.enter_async_context(opened)
                    for at in range(0, len(view), BODY_BYTES_MAX):
                        await stream.send(view[at : at + BODY_BYTES_MAX])
                    await stream.end()
                    lines = bytearray()
                    while (item := await _receive(stream, left_s)) is not None and item.note != CHUNK_NOTE:
                        lines += item.body
                    if item is None:
                        await stream.response()
                    await call.enter_async_context(attempt.pop_all())
                    return stream, item, lines
            except IdunnoError as error:
                # Near the end a node reports what the request waited for. A retry would hide that.
                attempts.failed(error, passes=may_pass(error) and not isinstance(error, DeadlineExceeded))
        raise attempts.late()

    async def _content(self, model: str, data: Any, deadline: Deadline) -> tuple[bytes, str]:
        """`data` as a file, and its kind."""
        if stored_name(data) is not None:
            raise InvalidArgument(f"{data} is stored in the cluster: use `infer` for it, or fetch it first")
        if isinstance(data, (str, os.PathLike)):
            try:
                return await asyncio.to_thread(_read, Path(data))
            except InvalidArgument:
                if not await self._takes_files(await self._call(GET_MODEL, GetModel(model), deadline), deadline):
                    raise
                return await asyncio.to_thread(_read, Path(data), any_files=True)
        if _is_json(data):
            return msgspec.json.encode(data), "json"
        signature = await self._first_signature(model, deadline)
        file, kind = await asyncio.to_thread(open_value, data, signature)
        with file:
            return await asyncio.to_thread(file.read), kind

    async def _first_signature(self, name: str, deadline: Deadline) -> Signature | None:
        """Of the model, or of the first one that the application calls."""
        try:
            info = await self._call(GET_MODEL, GetModel(name), deadline)
        except NotFound:
            variants = [variant for found in await self.applications(name) for variant in found.variants()]
            if not variants:
                raise
            info = await self._call(GET_MODEL, GetModel(variants[0].model), deadline)
        return await self._stored_signature(info, deadline)


async def _receive(stream: Stream[Predicted], timeout_s: float) -> Item | None:
    try:
        async with asyncio.timeout(timeout_s + REPORT_S):
            return await stream.receive()
    except TimeoutError:
        raise DeadlineExceeded(f"the node has sent nothing for {timeout_s:g} s") from None


def _read(path: Path, *, any_files: bool = False) -> tuple[bytes, str]:
    file, kind = open_path(path, any_files=any_files)
    with file:
        return file.read(), kind


def _is_json(data: Any) -> bool:
    """Whether `data` is a row, or rows, of plain values. A list of strings may be one of paths."""
    if isinstance(data, dict):
        return all(isinstance(name, str) and (isinstance(part, str) or _is_json(part)) for name, part in data.items())
    if isinstance(data, list):
        return all(map(_is_json, data))
    return data is None or type(data) in (int, float, bool)

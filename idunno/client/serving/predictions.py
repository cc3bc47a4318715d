# Client methods for online predictions: a few rows at once, or one input as a stream.
from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import (
    DeadlineExceeded,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    TooLarge,
)
from idunno.base.ids import APPLICATION_PREFIX
from idunno.base.structs import AsDataclass
from idunno.base.text import join_notes, one_line
from idunno.client.connection.base import Base, Deadline
from idunno.client.files.open_files import Limited, is_arrow_stream, is_file, read_stream
from idunno.client.serving.applications import list_applications
from idunno.client.serving.documents import documents_of, pack_documents
from idunno.client.serving.failures import check_deployed
from idunno.client.serving.job_input import stored_name
from idunno.client.serving.pieces import kind_of_piece, may_split, row_count, rows_of
from idunno.client.serving.python_input import index_of, open_path, open_value
from idunno.client.serving.signatures import stored_signature
from idunno.client.tables.formats import new_table
from idunno.features.tracing.core.propagation import from_environment
from idunno.formats.detection import kind_of_name
from idunno.models import options
from idunno.models.openai import CHAT
from idunno.models.options import Options
from idunno.models.results import column_labels
from idunno.models.signature import Signature, takes_files, takes_text
from idunno.plugins.connectors.registry import scheme_of, without_secrets
from idunno.scheduler.api.applications import ListApplications
from idunno.scheduler.api.calls import (
    CHUNK_NOTE,
    GET_MODEL,
    PREDICT,
    GetModel,
    ModelInfo,
    PredictFile,
)
from idunno.scheduler.api.calls import Prediction as Predicted
from idunno.wire.attempts import Attempts, may_pass
from idunno.wire.calls import Item, Stream, send_all

if TYPE_CHECKING:
    from idunno.client.tables.result_table import ResultTable

ROWS_MAX: Final = 4_096
BYTES_MAX: Final = 64 * 1024 * 1024
"""What a node takes at once. `infer` is made for more."""
FIRST_TOKEN_S: Final = 600.0
"""A chat model may read a long prompt for minutes."""
STREAM_S: Final = 24 * 3600.0
"""For a whole stream. The client's timeout is for each chunk."""

log = logging.getLogger("idunno.client")
REPORT_S: Final = 3.0
"""After a chunk's timeout, the node has this long to report what the request waited for."""


class Prediction(msgspec.Struct, AsDataclass, frozen=True, dict=True):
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
    """Its id, for `trace` and `feedback`."""

    @property
    def row_ids(self) -> list[str]:
        """An id for each output, for `feedback`. A large input has taken several requests."""
        requests = self.__dict__.get("requests") or [(self.request, len(self.outputs))]
        return [f"{request}:{row}" for request, rows in requests for row in range(rows)]

    def to_arrow(self) -> Any:
        """The outputs as a pyarrow Table (see `idunno docs predictions`)."""
        with self._table() as table:
            return table.to_arrow()

    def to_pandas(self) -> Any:
        """The outputs as a DataFrame. If the input came from pandas, it has that index."""
        with self._table() as table:
            return table.to_pandas(self.__dict__.get("index"))

    def _table(self) -> ResultTable:
        table = new_table()
        table.labels = self.__dict__.get("labels", ())
        table.extend_values([msgspec.json.encode(output) for output in self.outputs])
        if not self.outputs and (signature := self.__dict__.get("signature")) is not None:
            table.expect(signature)
        return table

    def _with(self, **hidden: Any) -> Prediction:
        """Add what only its table and its ids need."""
        self.__dict__.update(hidden)
        return self


class Predictions(Base):
    async def predict(
        self,
        model: str,
        data: Any,
        *,
        version: int = 0,
        on_chunk: Callable[[Any], object] | None = None,
        params: Mapping[str, Any] | None = None,
        column: str = "",
    ) -> Prediction:
        """Get the predictions of a model or application for `data` at once, without a job.

        `data` is one row or a list of rows (numbers, strings, lists, dicts), or what `infer` takes:
        a path, an open file, an array, a table, an Arrow stream, an image, a list of images. For a
        text model, a string that names no file is the text. A request may have 4,096 rows and
        64 MiB; a larger table, array or list is sent in several, unless the model needs its rows
        together. `version` is the one that must serve; 0 means any. `params` are passed to the
        model, and `column` is the one of a table that a text model gets.
        If `on_chunk` is given, the model streams and `data` is one input, then `on_chunk` gets each
        chunk as it arrives, and `outputs` is empty.
        Raises NotFound, NotReady, InvalidArgument, TooLarge, ModelFailed, OSError.

        >>> (await cluster.predict("digits", "seven.png")).outputs[0]["label"]
        >>> (await cluster.predict("iris", [5.1, 3.5, 1.4, 0.2])).outputs
        """
        chosen, deadline = Options(dict(params or {}), column), self._deadline()
        request = PredictFile(model, version, options=options.encode(chosen))
        if is_arrow_stream(data):
            data = await asyncio.to_thread(read_stream, data)
        rows = row_count(data)
        if rows == 0:
            found, signature = await first_model(self, model, deadline)
            labels = () if signature is None else column_labels(signature)
            empty = Prediction(model, version or found.version, [])
            return empty._with(index=index_of(data), labels=labels, signature=signature)
        if rows is not None and rows > ROWS_MAX and (signature := await self._splitting(request, data, deadline)):
            return await self._predict_pieces(request, data, rows, signature, chosen)
        content, kind = await self._content(model, data, chosen, deadline)
        if rows and len(content) > BYTES_MAX and (signature := await self._splitting(request, data, deadline)):
            return await self._predict_pieces(request, data, rows, signature, chosen)
        request = replace(request, kind=kind, streaming="no" if on_chunk is None else "preferred")
        return (await self._predict(request, content, deadline, on_chunk))._with(index=index_of(data))

    async def _splitting(self, request: PredictFile, data: Any, deadline: Deadline) -> Signature | None:
        """The model's signature, if it allows `data` to be sent in pieces. An application's pieces
        could go to different models."""
        try:
            info = await self._call(GET_MODEL, GetModel(request.model), deadline)
        except NotFound:
            return None
        signature = await stored_signature(self, info.model, request.version or info.version, deadline)
        return signature if signature is not None and may_split(data, signature) else None

    async def _predict_pieces(
        self, request: PredictFile, data: Any, rows: int, signature: Signature, chosen: Options
    ) -> Prediction:
        """One version predicts all pieces. Each piece has the whole timeout."""
        pieces, at, step = list[Prediction](), 0, ROWS_MAX
        while at < rows:
            count = min(step, rows - at)
            content, kind = await asyncio.to_thread(encoded, rows_of(data, at, at + count), signature, chosen)
            if len(content) > BYTES_MAX and count > 1:
                step = max(1, count * BYTES_MAX // (2 * len(content)))
                continue
            kind = kind_of_piece(kind, signature)
            try:
                piece = await self._predict(replace(request, kind=kind), content, self._deadline())
            except (InvalidArgument, ModelFailed) as error:
                raise type(error)(f"in the request for rows {at} to {at + count - 1}: {error}") from error
            if len(piece.outputs) != count:
                raise ModelFailed(f"{request.model} returned {len(piece.outputs)} outputs for {count} rows")
            pieces.append(piece)
            request, at = replace(request, version=piece.version), at + count
        outputs = [output for piece in pieces for output in piece.outputs]
        note = one_line(join_notes(*(piece.note for piece in pieces)), characters_max=1000)
        requests = [(piece.request, len(piece.outputs)) for piece in pieces]
        joined = replace(pieces[0], outputs=outputs, note=note)
        return joined._with(**pieces[0].__dict__, index=index_of(data), requests=requests)

    async def _predict(
        self, request: PredictFile, content: bytes, deadline: Deadline, on_chunk: Callable[[Any], object] | None = None
    ) -> Prediction:
        async with aclosing(self._responses(request, content, deadline)) as responses:
            async for response in responses:
                if isinstance(response, Prediction):
                    return response
                assert on_chunk is not None
                on_chunk(response)
        raise AssertionError("the last response is a Prediction")

    async def stream(
        self, model: str, data: Any, *, version: int = 0, params: Mapping[str, Any] | None = None
    ) -> AsyncGenerator[Any]:
        """Yield the chunks of a model's output for one input, as the model produces them.

        `data` is what `predict` takes, except that a string is always the input itself: give a file
        as a `pathlib.Path`. The timeout is for each chunk. Closing the iterator stops the model's
        work. If the stream breaks, the iterator raises after the chunks that have arrived.
        Raises InvalidArgument if the model does not stream, and what `predict` raises.

        >>> async for chunk in cluster.stream("writer", "Once upon a time"):
        ...     print(chunk, end="")
        """
        chosen, deadline = Options(dict(params or {})), self._deadline()
        if isinstance(data, str):
            content, kind = msgspec.json.encode([data]), "json"
        else:
            content, kind = await self._content(model, data, chosen, deadline)
        request = PredictFile(model, version, kind, streaming="required", options=options.encode(chosen))
        async with aclosing(self._responses(request, content, deadline)) as responses:
            async for response in responses:
                if not isinstance(response, Prediction):
                    yield response
                elif response.note:
                    log.warning("%s: %s", model, response.note)

    async def _chat(
        self, model: str, messages: Sequence[Mapping[str, Any]], fields: Mapping[str, Any]
    ) -> AsyncGenerator[dict[str, Any]]:
        """The events of a streamed chat completion, over the cluster's own port. The last one has
        only the `note`."""
        body = {**fields, "model": model, "messages": messages, "stream": True}
        content = msgspec.json.encode(body | {"stream_options": {"include_usage": True}})
        request = PredictFile(model, streaming="required", options=options.encode(Options(api=CHAT)))
        async with aclosing(self._responses(request, content, self._deadline(FIRST_TOKEN_S))) as responses:
            async for response in responses:
                yield {"note": response.note} if isinstance(response, Prediction) else response

    async def _responses(self, request: PredictFile, content: bytes, deadline: Deadline) -> AsyncGenerator[Any]:
        """The chunks, if any, and then the Prediction."""
        if len(content) > BYTES_MAX:
            raise TooLarge(f"the input has {len(content)} bytes, and may have {BYTES_MAX}: use `infer` for it")
        request = replace(request, traceparent=from_environment(os.environ), may_wait=self._timeout_s is None)
        async with AsyncExitStack() as call:
            stream, item, lines = await self._begin(call, request, content, deadline)
            if item is None and (needs_s := (await stream.response()).needs_s):
                deadline = self._deadline(max(needs_s, deadline.total_s))
                stream, item, lines = await self._begin(call, replace(request, may_wait=False), content, deadline)
            while item is not None:
                lines += item.body
                if lines.endswith(b"\n"):
                    yield msgspec.json.decode(lines)
                    lines.clear()
                item = await _receive(stream, deadline.total_s)
            done = await stream.response()
        yield prediction_of(done, lines)

    async def _begin(
        self, call: AsyncExitStack, request: PredictFile, content: bytes, deadline: Deadline
    ) -> tuple[Stream[Predicted], Item | None, bytearray]:
        """Send the request until a stream has begun, or an ordinary response is complete. Returns
        the open call, which `call` closes, and the first item of the one or the lines of the
        other."""
        attempts = Attempts(PREDICT.name, deadline.left_s, changes=False)
        async for left_s in attempts:
            timeout_s = left_s if request.streaming == "no" else STREAM_S
            try:
                async with AsyncExitStack() as attempt:
                    opened = self.session.open(PREDICT, replace(request, step_s=left_s), timeout_s=timeout_s)
                    stream = await attempt.enter_async_context(opened)
                    await send_all(stream.send, content)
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

    async def _content(self, model: str, data: Any, chosen: Options, deadline: Deadline) -> tuple[bytes, str]:
        """`data` as a file, and its kind."""
        if stored_name(data) is not None:
            raise InvalidArgument(f"{data} is stored in the cluster: use `infer` for it, or fetch it first")
        if _is_json(data):
            return msgspec.json.encode(data), "json"
        is_path = isinstance(data, (str, os.PathLike)) and kind_of_name(os.fspath(data)) is not None
        if is_path and not scheme_of(data):
            return await asyncio.to_thread(_read, *await asyncio.to_thread(open_path, Path(data)))
        _, signature = await first_model(self, model, deadline)
        if scheme_of(data) and (is_path or signature is None or not takes_text(signature)):
            raise InvalidArgument(
                f"predict does not read {without_secrets(data)}: use `infer`, or to send it as text, give it in a list"
            )
        return await asyncio.to_thread(encoded, data, signature, chosen)


def prediction_of(done: Predicted, data: bytes | bytearray) -> Prediction:
    """A node's response with its data. Only a predictor asks for tensors or row errors."""
    hidden: dict[str, Any] = {"tensors": (done.tensors, data)} if done.tensors else {}
    if done.errors_size:
        data, hidden["errors"] = data[: -done.errors_size], data[-done.errors_size :]
    outputs = [] if done.tensors else msgspec.json.Decoder().decode_lines(data)
    found = Prediction(done.model, done.version, outputs, done.note, done.variants, done.default, done.request)
    return found._with(labels=done.labels, **hidden)


async def first_model(client: Base, name: str, deadline: Deadline) -> tuple[ModelInfo, Signature | None]:
    """The model, or the first one that the application calls, and its signature."""
    try:
        info = await client._call(GET_MODEL, GetModel(name), deadline)
    except NotFound:
        variants = [
            variant
            for found in await list_applications(
                client, ListApplications(name=name.removeprefix(APPLICATION_PREFIX) or name)
            )
            for variant in found.variants()
        ]
        if not variants:
            raise
        info = await client._call(GET_MODEL, GetModel(variants[0].model), deadline)
    signature = await stored_signature(client, info.model, info.version, deadline)
    if signature is None and info.model == name:
        check_deployed(info)  # without a signature, text would be taken for paths
    return info, signature


async def _receive(stream: Stream[Predicted], timeout_s: float) -> Item | None:
    try:
        async with asyncio.timeout(timeout_s + REPORT_S):
            return await stream.receive()
    except TimeoutError:
        raise DeadlineExceeded(f"the node has sent nothing for {timeout_s:g} s") from None


def _read(file: IO[bytes], kind: str) -> tuple[bytes, str]:
    with file:
        return file.read(), kind


def encoded(data: Any, signature: Signature | None, chosen: Options) -> tuple[bytes, str]:
    if _is_json(data):
        return msgspec.json.encode(data), "json"
    if isinstance(data, str) and signature is not None and takes_text(signature) and not os.path.lexists(data):
        return msgspec.json.encode([data]), "json"
    if (documents := documents_of(data, signature)) is not None:
        return _read(pack_documents(documents, named=False), "jsonl")
    if isinstance(data, (str, os.PathLike)):
        return _read(*open_path(Path(data), any_files=takes_files(signature)))
    if is_file(data):
        data = Limited(data, BYTES_MAX)
    return _read(*open_value(data, signature, chosen))


def _is_json(data: Any) -> bool:
    """Whether `data` is a row, or rows, of plain values. A list of strings may be one of paths."""
    if isinstance(data, dict):
        return all(isinstance(name, str) and (isinstance(part, str) or _is_json(part)) for name, part in data.items())
    if isinstance(data, list):
        return all(map(_is_json, data))
    return data is None or type(data) in (int, float, bool)

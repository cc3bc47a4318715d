"""The client's end of the check that holds a new version back (decision 27)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed
from idunno.base.tasks import abandon
from idunno.client.connection.base import POLL_PAUSE_S, Base, Deadline
from idunno.models.options import Options
from idunno.models.signature import Signature, decode
from idunno.scheduler.api.calls import ModelInfo
from idunno.scheduler.api.example_check import CHECK_EXAMPLE, STEP_BYTES_MAX, STEP_S, ExampleAnswer, ExampleStep

REFUSE_S: Final = 2.0

type Encode = Callable[[Any, Signature | None, Options], tuple[bytes, str]]
"""Makes a request's file of rows, and its kind, as `predict` does."""
type Check = Callable[["Gate"], Awaitable[str]]
"""Returns what it has shown, to follow "version 2". Any exception refuses the version."""


class _WorkerGone(Exception):
    """Another worker will ask for the check."""


class Gate:
    """A version that answers only its deployer, until all checks have passed."""

    def __init__(self, client: Base, model: str, version: int, deadline: Deadline) -> None:
        self._client, self._deadline = client, deadline
        self._step = ExampleStep(model, version)
        self._refusal: Exception | None = None
        self.name = f"{model} version {version}"
        self.signature: Signature | None = None  # None: no worker has loaded it yet
        self.request_bytes_max = STEP_BYTES_MAX
        self.results: list[str] = []  # of the checks, once all have passed

    async def during(self, deploy: Coroutine[Any, Any, ModelInfo], checks: Sequence[Check]) -> ModelInfo:
        """Answer the workers until the deploy has ended. Raises what it or a check raises."""
        deploying, checking = asyncio.create_task(deploy), asyncio.create_task(self._serve_workers(checks))
        try:
            await asyncio.wait([deploying, checking], return_when=asyncio.FIRST_COMPLETED)
            if self._refusal is not None:
                await asyncio.wait([deploying], timeout=REFUSE_S)  # so that the caller finds it failed
                raise self._refusal
            if not deploying.done():
                checking.result()
            return deploying.result()
        except DeadlineExceeded as error:
            if self.results:
                raise
            raise DeadlineExceeded(
                f"{self.name} was not checked on its example within {self._deadline.total_s:g} s, so it will not "
                "serve: deploy it again, with a longer timeout"
            ) from error
        finally:
            await abandon(deploying, checking)

    async def answer(self, content: bytes, kind: str) -> ExampleAnswer:
        """The version's response to one request."""
        if len(content) > self.request_bytes_max:
            return ExampleAnswer(is_too_large=True)
        self._deadline.renew_default()
        *offsets, last = range(0, len(content), STEP_BYTES_MAX)
        for offset in offsets:
            await self._send(rows=content[offset : offset + STEP_BYTES_MAX], offset=offset, has_more=True)
        return await self._send(rows=content[last:], offset=last, kind=kind, wait_s=STEP_S)

    async def compute[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function in a thread, and meanwhile show the worker that the client is there."""
        result = asyncio.ensure_future(asyncio.to_thread(function, *arguments))
        try:
            while not (await asyncio.wait([result], timeout=STEP_S / 3))[0]:
                await self._send()
            return result.result()
        finally:
            result.cancel()

    def refusal(self, why: str) -> ModelFailed:
        return ModelFailed(f"{self.name} is refused, because {why}")

    async def _serve_workers(self, checks: Sequence[Check]) -> None:
        while True:
            with suppress(_WorkerGone):
                waiting = await self._send(node="")
                self._step = replace(self._step, node=waiting.node)
                self.signature = decode(waiting.outputs) if waiting.outputs else waiting.signature
                self.request_bytes_max = waiting.request_bytes_max
                if not self.results:  # after an election, a second worker may wait
                    self.results = await self._check_or_refuse(checks)
                await self._send(passed=True)
            await asyncio.sleep(POLL_PAUSE_S)

    async def _send(self, **fields: Any) -> ExampleAnswer:
        answer = await self._client._call(CHECK_EXAMPLE, replace(self._step, **fields), self._deadline)
        if not answer.node:
            raise _WorkerGone
        return answer

    async def _check_or_refuse(self, checks: Sequence[Check]) -> list[str]:
        try:
            return [await check(self) for check in checks]
        except _WorkerGone:
            raise
        except BaseException as error:
            self._refusal = error if isinstance(error, Exception) else None
            with suppress(IdunnoError):  # the worker takes silence for a refusal too
                await self._client.session.call(CHECK_EXAMPLE, replace(self._step, passed=False), timeout_s=REFUSE_S)
            raise

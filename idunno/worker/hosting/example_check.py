"""Holds a new version back until its deployer has accepted its answers for an example.

Rows, outputs and errors go only to that client. The reason for a refusal is stored, so it is a
fixed text (decision 27).
"""

from __future__ import annotations

import asyncio
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import outcome_of
from idunno.models.signature import Signature, encode
from idunno.scheduler.api.example_check import REQUEST_BYTES_MAX, STEP_BYTES_MAX, STEP_S, ExampleAnswer, ExampleStep
from idunno.worker.hosting.replays import VersionRefused
from idunno.worker.processes.runner import Runner

STEPS_MAX: Final = 4
"""A client sends one at a time, but may repeat it through another node."""


class ExampleCheck:
    def __init__(self) -> None:
        self._steps: asyncio.Queue[tuple[ExampleStep, asyncio.Future[ExampleAnswer | None]]] | None = None

    async def take(self, step: ExampleStep) -> ExampleAnswer | None:
        """None: the version does not wait for a step here."""
        if self._steps is None or self._steps.full():
            return None
        answer: asyncio.Future[ExampleAnswer | None] = asyncio.get_running_loop().create_future()
        self._steps.put_nowait((step, answer))
        return await outcome_of(answer)

    async def run(self, runner: Runner, signature: Signature | None) -> None:
        """Serve steps until the verdict. The caller must then end the process, because it has seen
        the rows. Raises VersionRefused."""
        steps = self._steps = asyncio.Queue(STEPS_MAX)
        waiting = _waiting(signature)
        passed, file = None, bytearray()
        try:
            while passed is None:
                step, waiter = await asyncio.wait_for(steps.get(), STEP_S)
                answer = None
                try:
                    answer = await _answer(runner, step, file) if step.rows else waiting
                finally:
                    waiter.set_result(answer)
                passed = step.passed
        except TimeoutError:
            raise VersionRefused("the client left before it had checked the version on its example") from None
        finally:
            self._steps = None
            while not steps.empty():
                steps.get_nowait()[1].set_result(None)
        if not passed:
            raise VersionRefused("it did not pass the check on its example; the deploying client has the details")


def _waiting(signature: Signature | None) -> ExampleAnswer:
    """The answer to a step without rows. It has the signature as JSON too, if there is room: a
    node of 0.8.0 that passes it on drops the fields that it does not know, such as `python`."""
    copy = b"" if signature is None else encode(signature)
    fits = 2 * len(copy) <= STEP_BYTES_MAX
    return ExampleAnswer(signature=signature, outputs=copy if fits else b"", request_bytes_max=REQUEST_BYTES_MAX)


async def _answer(runner: Runner, step: ExampleStep, file: bytearray) -> ExampleAnswer | None:
    """`file` has the rows of earlier steps. None: some are missing, so the client begins again."""
    if not 0 <= step.offset <= len(file):
        return None
    if step.offset + len(step.rows) > REQUEST_BYTES_MAX:
        return ExampleAnswer(is_too_large=True)
    file[step.offset :] = step.rows
    if step.has_more:
        return ExampleAnswer()
    try:
        answered = await runner.answer(bytes(file), step.kind, timeout_s=STEP_S)
    except IdunnoError as error:
        return ExampleAnswer(error=str(error))
    if answered.is_too_large or len(answered.outputs) > STEP_BYTES_MAX:
        return ExampleAnswer(is_too_large=True)
    return ExampleAnswer(outputs=answered.outputs)

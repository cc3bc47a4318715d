# Takes the channels of processes out of the gateway's use.
#
# Rule 1: a drained channel never serves again. One that was closed while idle does, once it is
#         reopened.
# Rule 2: only the gateway knows whether a channel is idle, so it decides and closes in one step.
# Rule 3: a gateway's requests end with it, and so do all waits for it.
from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Callable
from typing import Final, NamedTuple

from idunno.gateway.control.messages import ChannelCloses, ChannelFree, ClosedIfIdle, CloseIfIdle
from idunno.worker.hosting.channels import ProcessChannel

log = logging.getLogger("idunno.gateway")

DRAIN_S: Final = 1.5
"""The time that the gateway has to say whether a channel is in use."""
STREAM_DRAIN_S: Final = 60.0
"""For open requests and streams. A node that stops ends its gateway first, and so does not wait."""
CALL_DRAIN_S: Final = 600.0
"""The same for requests of the OpenAI API: the timeout of its clients."""


class _Drain(NamedTuple):
    number: int
    ended: asyncio.Event
    timeout: asyncio.Timeout
    limit_s: float | None  # for open requests; None: they have no limit


class ChannelDrains:
    """`put` queues a message for the gateway. `send` returns False if it has no room."""

    def __init__(self, put: Callable[[ChannelCloses], None], send: Callable[[CloseIfIdle], bool]) -> None:
        self._put, self._send = put, send
        self.has_gateway = False
        self._drained: set[int] = set()  # channel numbers, from the start of the drain
        self._closed: set[int] = set()  # those that were idle
        self._drains: list[_Drain] = []
        self._ids = itertools.count()
        self._checks: dict[int, tuple[int, asyncio.Future[bool]]] = {}  # by id, each with its channel

    def is_withdrawn(self, number: int) -> bool:
        """Whether the channel takes no new requests, or the gateway may just be closing it."""
        is_being_checked = any(asked == number for asked, _ in self._checks.values())
        return number in self._drained or number in self._closed or is_being_checked

    async def drain(self, channel: ProcessChannel, *, without_deadline: bool) -> None:
        """As Listener.channel_closes."""
        self._drained.add(channel.number)
        if not self.has_gateway:
            return
        has_calls = channel.signature is not None and channel.signature.endpoints
        limit_s = CALL_DRAIN_S if has_calls else STREAM_DRAIN_S
        timeout = asyncio.timeout(None if without_deadline else DRAIN_S)
        drain = _Drain(channel.number, asyncio.Event(), timeout, None if without_deadline else limit_s)
        self._drains.append(drain)
        try:
            self._put(ChannelCloses(channel.number, without_deadline))
            async with timeout:
                await drain.ended.wait()
        except TimeoutError:
            log.info("model stops with a request in flight", extra={"model": channel.model})
        finally:
            self._drains.remove(drain)

    async def close_if_idle(self, number: int) -> bool:
        """Unless this returns True, the gateway must be sent the channel again: it may close it
        after the wait has ended."""
        is_closed = await self._ask(number) if self.has_gateway else True
        if is_closed:
            self._closed.add(number)
        return is_closed

    def reopen(self, number: int) -> None:
        self._closed.discard(number)

    def forget(self, number: int) -> None:
        """Its process has ended."""
        self._drained.discard(number)
        self._closed.discard(number)
        self.on_free(ChannelFree(number))

    def on_free(self, message: ChannelFree) -> None:
        for drain in self._drains:
            if drain.number != message.number:
                continue
            if not message.later:
                drain.ended.set()
            elif drain.limit_s is not None and not drain.timeout.expired():
                drain.timeout.reschedule(asyncio.get_running_loop().time() + drain.limit_s)

    def on_answer(self, message: ClosedIfIdle) -> None:
        if message.id in self._checks and not (answer := self._checks[message.id][1]).done():
            answer.set_result(message.is_closed)

    def on_gateway_exit(self) -> None:
        for drain in self._drains:
            drain.ended.set()
        for check in self._checks:
            self.on_answer(ClosedIfIdle(check, is_closed=True))

    async def _ask(self, number: int) -> bool:
        check = CloseIfIdle(next(self._ids), number)
        if not self._send(check):  # not queued, or it could follow the channel's next opening
            return False
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._checks[check.id] = number, answer
        try:
            async with asyncio.timeout(DRAIN_S):
                return await answer
        except TimeoutError:
            return False
        finally:
            del self._checks[check.id]

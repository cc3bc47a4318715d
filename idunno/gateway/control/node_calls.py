# Has the node carry out what somebody asks over HTTP, as that person.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Final

from idunno.base.errors import DeadlineExceeded, Exhausted, from_code
from idunno.gateway.control.messages import Call, Called, FromGateway
from idunno.wire.calls import A, Actor, Method, Q
from idunno.wire.codec import decode, encode

CALLS_MAX: Final = 64
"""At once. They change something, so each waits for the scheduler."""


class NodeCalls:
    """Implements api/repository.Node. `tell` sends to the node, and returns False if there is no
    room. `numbers`: for the calls, others than an earlier gateway had."""

    def __init__(self, tell: Callable[[FromGateway], bool], numbers: Iterator[int]) -> None:
        self._tell, self._numbers = tell, numbers
        self._waiting: dict[int, asyncio.Future[Called]] = {}

    async def call(self, method: Method[Q, A], request: Q, person: Actor, timeout_s: float) -> A:
        if len(self._waiting) >= CALLS_MAX:
            raise Exhausted(f"{CALLS_MAX} changes are under way over HTTP at this node: try again later")
        number, answer = next(self._numbers), asyncio.get_running_loop().create_future()
        self._waiting[number] = answer
        try:
            asked = Call(number, method.name, encode(request), person.name, person.role.value, timeout_s)
            if not self._tell(asked):
                raise Exhausted("the node takes no more calls now: try again")
            async with asyncio.timeout(timeout_s + 1):
                called = await answer
        except TimeoutError:
            raise DeadlineExceeded(f"the node had not answered {method.name} when the time was over") from None
        finally:
            del self._waiting[number]
        if called.code:
            raise from_code(called.code, called.text)
        return decode(called.answer, method.answer)

    def answered(self, called: Called) -> None:
        waiting = self._waiting.get(called.id)
        if waiting is not None and not waiting.done():
            waiting.set_result(called)

# Runs a model's coroutines and asynchronous generators from synchronous code.
from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from functools import cache
from typing import Any


def waited(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function so that an asynchronous result is awaited."""

    def call(*arguments: Any, **named: Any) -> Any:
        result = function(*arguments, **named)
        return _loop().run_until_complete(result) if inspect.isawaitable(result) else result

    return call


def iterated(chunks: AsyncGenerator[Any, None]) -> Iterator[Any]:
    """The chunks, each computed when it is wanted. One task runs the whole generator, because
    context variables and timeouts belong to a task."""
    import asyncio

    loop = _loop()

    async def drive() -> None:
        async with aclosing(chunks):
            async for chunk in chunks:
                produced.set_result((chunk, wanted := loop.create_future()))
                await wanted

    task = loop.create_task(drive())
    try:
        while not task.done():
            produced = loop.create_future()
            loop.run_until_complete(asyncio.wait([task, produced], return_when=asyncio.FIRST_COMPLETED))
            if produced.done():
                chunk, wanted = produced.result()
                yield chunk
                if not wanted.done():
                    wanted.set_result(None)
        if task.cancelled():
            raise RuntimeError("the generator was cancelled, perhaps by a timeout of its own")
        task.result()
    finally:
        task.cancel()
        loop.run_until_complete(asyncio.wait([task]))


@cache
def _loop() -> Any:
    """One loop for all calls: objects that a model creates in `load` may be bound to it."""
    import asyncio

    return asyncio.new_event_loop()

"""Imports, inspects and calls the Python code that a model brings."""

from __future__ import annotations

import importlib.util
import inspect
import os
import sys
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from functools import cache, partial
from pathlib import Path
from types import ModuleType
from typing import Any

from idunno.base.errors import ModelFailed


def enter(folder: Path) -> None:
    """Let a model's code find its files and modules as if it had been started in `folder`."""
    os.chdir(folder)
    sys.dont_write_bytecode = True
    sys.path.insert(0, str(folder))


def imported(path: Path, folder: Path) -> ModuleType:
    """Import `path` under its own name if that is free: pickles may refer to it."""
    enter(folder)
    taken = path.stem in sys.modules or path.stem in sys.stdlib_module_names
    name = f"model_{path.stem}" if taken else path.stem
    spec = importlib.util.spec_from_file_location(name, path)
    if spec is None or spec.loader is None:
        raise ModelFailed(f"{path.name} is not a Python module")
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    # If it ran as a script to pickle its model, the pickle looks for its classes in __main__.
    vars(sys.modules["__main__"])["__getattr__"] = partial(getattr, module)
    spec.loader.exec_module(module)
    return module


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """As `inspect.signature`, but if an annotation cannot be evaluated, all are strings.

    From 3.14 on, Python evaluates annotations only when it is asked for them. So code that works
    may name what it imports only for a type checker."""
    if sys.version_info >= (3, 14):
        import annotationlib

        try:
            return inspect.signature(function)
        except Exception:  # noqa: BLE001 - an annotation is any expression; other errors recur below
            return inspect.signature(function, annotation_format=annotationlib.Format.STRING)
    else:
        return inspect.signature(function)


def without_alias(annotation: Any) -> Any:
    """What the name of a `type` statement stands for. NumPy's names say more than their values."""
    while type(annotation).__name__ == "TypeAliasType" and not annotation.__module__.startswith("numpy."):
        try:
            annotation = annotation.__value__
        except NameError:  # it too is evaluated only now
            break
    return annotation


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

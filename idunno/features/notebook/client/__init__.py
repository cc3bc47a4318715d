"""Deploys fitted objects. Every client imports this module, so the others are imported on use."""

from __future__ import annotations

import asyncio
import sys
import tempfile
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from contextvars import ContextVar
from functools import wraps
from pathlib import Path
from typing import Any, Final

from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base
from idunno.features.notebook.client.gate import Check, Encode
from idunno.models.kinds import FoundModel
from idunno.models.kinds.repositories import Choices

_CALLERS_SETTINGS: Final = ContextVar[dict[str, Any]]("settings of scikit-learn")


async def save_object(
    client: Base,
    model: object,
    example: object,
    api: str,
    choices: Choices,
    copies: AsyncExitStack,
    encode: Encode,
    told: Callable[[str], None],
) -> tuple[FoundModel, Check]:
    """Its files, which last as long as `copies`, and the check that its version will wait for."""
    from idunno.features.notebook.client.check import ExampleComparison
    from idunno.features.notebook.client.fitted import FittedObject

    if others := Choices(choices.task, choices.quantize):
        raise InvalidArgument(f"a fitted object takes no {others}: omit that")
    choices.check_options("batch")
    fitted = await asyncio.to_thread(FittedObject, model, example, api, _CALLERS_SETTINGS.get(_settings()))
    folder = copies.enter_context(tempfile.TemporaryDirectory(prefix="idunno-object-"))
    found, code = await asyncio.to_thread(fitted.save, Path(folder), choices.options.get("batch", ""))
    if code:
        told(code)
    return found, ExampleComparison(fitted, encode).check


def with_callers_settings[**P, T](method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """For a method that runs in another thread: `sklearn.set_config` applies to one thread only."""

    @wraps(method)
    def begin(*args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, T]:
        settings = _settings()

        async def run() -> T:
            _CALLERS_SETTINGS.set(settings)
            return await method(*args, **kwargs)

        return run()

    return begin


def _settings() -> dict[str, Any]:
    return dict(getattr(sys.modules.get("sklearn"), "get_config", dict)())

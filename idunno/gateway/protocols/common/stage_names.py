"""Keeps the names of an application's models from a key that may only call the application."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.gateway.inference.service import InferenceService
from idunno.wire.http_keys import Rights

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def hide_stages(service: InferenceService, rights: Rights, application: str, text: str) -> str:
    """An error or a note, with * for each such name."""
    plan = service.applications.plans.get(application)
    if plan is None or not text or rights.covers_all:
        return text
    return hide_models(rights, (variant.model for variant in plan.application.variants()), text)


def hide_models(rights: Rights, models: Iterable[str], text: str) -> str:
    """For a stored text, whose application may have other stages by now."""
    hidden = {model for model in models if not rights.covers(model)}

    def shown(word: re.Match[str]) -> str:
        """The model's file, as in a traceback, often has its name too."""
        return "*" if word[0] in hidden or word[0].rpartition(".")[0] in hidden else word[0]

    return _NAME.sub(shown, text) if hidden else text


@contextmanager
def hiding(hide: Callable[[str], str]) -> Iterator[None]:
    """Hides them in the block's error."""
    try:
        yield
    except IdunnoError as error:
        hide_in_error(hide, error)
        raise


def hide_in_error(hide: Callable[[str], str], error: IdunnoError) -> None:
    """In place, since protocols tell errors apart by subclasses of their own."""
    error.cause = error.cause._replace(reason=hide(error.cause.reason))
    if (text := hide(str(error))) != str(error):
        error.args = (text,)

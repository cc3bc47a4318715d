"""Keeps the names of an application's models from a key that may only call the application."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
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
    hidden = {variant.model for variant in plan.application.variants() if not rights.covers(variant.model)}

    def shown(word: re.Match[str]) -> str:
        """The model's file, as in a traceback, often has its name too."""
        return "*" if word[0] in hidden or word[0].rpartition(".")[0] in hidden else word[0]

    return _NAME.sub(shown, text)


@contextmanager
def hiding_stages(service: InferenceService, rights: Rights, application: str) -> Iterator[Callable[[str], str]]:
    """Hides them in the block's error, and gives the function that does so in a text."""
    try:
        yield lambda text: hide_stages(service, rights, application, text)
    except IdunnoError as error:
        hide_in_error(service, rights, application, error)
        raise


def hide_in_error(service: InferenceService, rights: Rights, application: str, error: IdunnoError) -> None:
    """In place, since protocols tell errors apart by subclasses of their own."""
    if (text := hide_stages(service, rights, application, str(error))) != str(error):
        error.args = (text,)

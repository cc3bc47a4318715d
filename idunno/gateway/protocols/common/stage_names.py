"""Keeps the names of an application's models from a key that may only call the application."""

from __future__ import annotations

import re
from typing import Final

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

"""Reads the fields with which other servers say what happens to a text that is too long."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from idunno.plugins.runtimes.encoder.settings import Tokenization
from idunno.plugins.runtimes.interface.endpoints import ApiError, request_fields

_LIMITS: Final = ("max_tokens_per_doc", "truncate_prompt_tokens")
_MODES: Final = ("truncate", "truncation", "truncation_direction", "truncation_side")


def forbids_truncation(body: Mapping[str, Any], settings: Tokenization) -> str:
    """The field that asks for no truncation, or for that of the other end; "" if there is none.
    Raises ApiError for a lower limit than the model's."""
    for name in request_fields.changed(body, dict.fromkeys(_LIMITS, (-1, 0))):
        if type(limit := body.get(name)) is not int or limit < settings.tokens_max:
            raise ApiError(
                f"{name} must be at least the model's limit of {settings.tokens_max:,} tokens: omit it, or deploy the "
                "model with a lower --option max_length",
                param=name,
            )
    as_the_model = (True, "auto", *(("start", "left") if settings.keeps_end else ("end", "right")))
    return next(iter(request_fields.changed(body, dict.fromkeys(_MODES, as_the_model))), "")

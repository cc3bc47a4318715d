"""Tiny GGUF models that are served in the process of the test."""

from __future__ import annotations

from pathlib import Path

import pytest

from idunno.models.kinds.repositories import Choices
from idunno.models.openai import ApiError
from tests.support.gguf import write_gguf
from tests.support.python_models import Served

WEATHER = {
    "type": "function",
    "function": {
        "name": "weather",
        "parameters": {"type": "object", "properties": {"city": {"enum": ["Oslo"]}}, "required": ["city"]},
    },
}


def served(folder: Path, choices: Choices | None = None, **model) -> Served:
    write_gguf(folder / "given" / "tiny.gguf", **model)
    return Served(folder / "given", folder, choices=choices)


def refusal(model: Served, endpoint: str, **body) -> ApiError:
    with pytest.raises(ApiError) as raised:
        model.call(endpoint, **body)
    assert raised.value.http_status == 400
    return raised.value

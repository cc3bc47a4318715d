"""Calls of a model whose responses come from registered servers."""

from __future__ import annotations

import json
import time

from idunno.models.openai import CHAT
from idunno.runner.interface.calls import Calls
from idunno.runner.interface.model import handler_of

HELLO = {"model": "ours", "messages": [{"role": "user", "content": "hi"}]}


def advance(calls, opened, until):
    ends_s = time.monotonic() + 10
    while not until():
        assert time.monotonic() < ends_s
        calls.advance(opened)


def ask(model, endpoint=CHAT, file=b"", **body):
    """The events, and the ending."""
    calls = Calls()
    call = calls.open(
        1, handler_of(model, endpoint, model.context()), (HELLO if endpoint == CHAT else {"model": "ours"}) | body, file
    )
    advance(calls, [call], lambda: call.ending)
    return [json.loads(bytes(one)) for one in call.events], call.ending

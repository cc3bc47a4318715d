"""Requests to the chat routes, and the chunks of a scripted model."""

from __future__ import annotations

from idunno.models.openai import COUNT_TOKENS, MESSAGES, RESPONSES

HI = {"role": "user", "content": "hi"}
PLAIN = {RESPONSES: {"input": "hi"}, MESSAGES: {"messages": [HI], "max_tokens": 5}, COUNT_TOKENS: {"messages": [HI]}}


def chunk(reason=None, **delta):
    return {"choices": [{"delta": delta, "finish_reason": reason}]}


def send(api, path, *steps, **body):
    api.feed(*steps)
    client = api.post(path, **PLAIN.get(path, {}) | body)
    api.serve()
    return client

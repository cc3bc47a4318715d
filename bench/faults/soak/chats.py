"""One question to a chat model, through each API. All must give the same text."""

from __future__ import annotations

import json
import random
import time

import requests

from bench.faults.soak.hosts import Host
from bench.faults.soak.journal import expect
from bench.faults.soak.loads import Load

QUESTION = [{"role": "user", "content": "What is the capital of France?"}]
TOKENS = 7


class Chat(Load):
    """Whole and streamed in turn. A stream may end with an error if a fault hits its model."""

    pause_s = 6
    path = "/v1/chat/completions"
    fields = (("messages", QUESTION), ("max_tokens", TOKENS))
    last_events = ("[DONE]",)

    def set_up(self) -> None:
        common = {"model": "chat", "temperature": 0}
        self.body = common | dict(self.fields)
        response = self.post(self.clients.healthy_host(), Chat.path, common | dict(Chat.fields)).json()
        self.text, self.prompt_tokens = Chat.whole(response), response["usage"]["prompt_tokens"]

    @staticmethod
    def whole(response: dict) -> str:
        return response["choices"][0]["message"]["content"]

    @staticmethod
    def delta(event: dict) -> str:
        return "".join(choice["delta"].get("content") or "" for choice in event["choices"])

    def step(self, turn: int) -> None:
        host = random.choice(self.clients.hosts)
        if turn % 2:
            self.stream(host)
        else:
            expect(self.whole(self.post(host, self.path, self.body).json()), self.text)

    def stream(self, host: Host) -> None:
        began = time.monotonic()
        with self.post(host, self.path, self.body | {"stream": True}, stream=True) as response:
            try:
                lines = [line[5:].strip() for line in response.iter_lines() if line.startswith(b"data:")]
            except requests.RequestException as error:
                raise self.clients.failure(host, began, error=repr(error)) from None
        *events, last = [{"type": "[DONE]"} if line == b"[DONE]" else json.loads(line) for line in lines]
        is_error = "error" in last or last.get("type") in ("error", "response.failed")
        if last.get("type") in self.last_events:
            expect("".join(map(self.delta, events)), self.text)
        elif is_error and not self.journal.was_calm(began):
            # Tokens that the client has cannot be taken back, so such a request is not retried.
            self.journal.note(f"{self.name}: ended with an error by a fault", node=host.name, error=last)
        else:
            raise self.clients.failure(host, began, error=last)


class Responses(Chat):
    path = "/v1/responses"
    fields = (("input", QUESTION), ("max_output_tokens", TOKENS))
    last_events = ("response.completed", "response.incomplete")

    @staticmethod
    def whole(response: dict) -> str:
        return response["output"][0]["content"][0]["text"]

    @staticmethod
    def delta(event: dict) -> str:
        return event["delta"] if event["type"] == "response.output_text.delta" else ""


class Messages(Chat):
    path = "/v1/messages"
    last_events = ("message_stop",)

    @staticmethod
    def whole(response: dict) -> str:
        return response["content"][0]["text"]

    @staticmethod
    def delta(event: dict) -> str:
        return event["delta"]["text"] if event["type"] == "content_block_delta" else ""


class TokenCounts(Chat):
    pause_s = 20

    def step(self, turn: int) -> None:
        body = {"model": "chat", "messages": QUESTION}
        response = self.post(random.choice(self.clients.hosts), "/v1/messages/count_tokens", body)
        expect(response.json()["input_tokens"], self.prompt_tokens)

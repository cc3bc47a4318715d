# `idunno chat`: a conversation with a model in the terminal.
from __future__ import annotations

import sys
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

import click

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.base.text import document_text
from idunno.cli.common.chunks import ChunkPrinter
from idunno.cli.common.options import MODEL, Section, command, settings
from idunno.cli.common.running import note, report, result, usage, work
from idunno.cli.common.table_options import param_option

if TYPE_CHECKING:
    from idunno.client.api import Cluster

ENDINGS: Final = ("/exit", "/quit", "/bye", "exit", "quit")
CLEAR: Final = "/clear"
INPUT_BYTES_MAX: Final = 16 * 1024 * 1024


@command("chat", section=Section.MODELS, brief="talk to a chat model", example="idunno chat smol")
@click.argument("model", type=MODEL)
@click.argument("words", nargs=-1, metavar="[MESSAGE]")
@click.option("--system", default="", metavar="TEXT", help="The system prompt.")
@param_option
def chat(model: str, words: tuple[str, ...], system: str, params: dict[str, Any]) -> None:
    """Talk to MODEL. Ctrl-C stops an answer, /clear forgets the conversation, and Ctrl-D ends it.

    With MESSAGE, print one answer. Without a terminal, standard input is the message; `-` stands
    for it in MESSAGE. --param takes the fields of OpenAI's chat completions, such as temperature
    and max_tokens.
    """
    conversation = Conversation(model, system, params)
    if not words and sys.stdin.isatty() and sys.stdout.isatty() and not settings().json:
        return _interact(conversation)
    message = " ".join(f"\n\n{_piped()}\n" if word == "-" else word for word in words or ("-",)).strip()
    if not message:
        raise usage("there is no message: give one, or run this in a terminal")
    return result(conversation.say(message), lambda: None)


class Conversation:
    def __init__(self, model: str, system: str, params: dict[str, Any]) -> None:
        self.model, self._params = model, params
        self._first = [{"role": "system", "content": system}] if system else []
        self.turns: list[dict[str, str]] = []

    def say(self, message: str) -> dict[str, Any]:
        """Print the answer as it arrives. What the user has seen of it becomes part of the
        conversation, also after Ctrl-C."""
        asked, parts, printer = {"role": "user", "content": message}, list[str](), ChunkPrinter()
        found: dict[str, Any] = {"model": self.model, "finish_reason": None, "usage": None, "note": ""}

        async def stream(cluster: Cluster) -> None:
            async with aclosing(cluster._chat(self.model, [*self._first, *self.turns, asked], self._params)) as events:
                async for event in events:
                    found["usage"] = event.get("usage") or found["usage"]
                    found["note"] = event.get("note", "")
                    for choice in (event.get("choices") or [])[:1]:
                        found["finish_reason"] = choice.get("finish_reason") or found["finish_reason"]
                        parts.append((choice.get("delta") or {}).get("content") or "")
                        if not settings().json:
                            printer.print(parts[-1])

        try:
            work(stream)
        finally:
            printer.end_line()
            if any(parts):
                self.turns += asked, {"role": "assistant", "content": "".join(parts)}
        if found["note"]:
            note(found["note"])
        if found["finish_reason"] == "length":
            note("the answer is cut off: it reached max_tokens, or the end of the model's context")
        return found | {"content": "".join(parts)}


def _interact(conversation: Conversation) -> None:
    from prompt_toolkit import PromptSession

    work(lambda cluster: _check(cluster, conversation.model))
    help_ = f"Type a message to {conversation.model}. {CLEAR} forgets the conversation, Ctrl-D ends it."
    note(help_)
    session: PromptSession[str] = PromptSession()  # its history stays in memory
    while True:
        try:
            message = session.prompt("> ").strip()
            if message in ENDINGS:
                return
            if message == CLEAR:
                conversation.turns.clear()
            elif message in ("/help", "/?"):
                note(help_)
            elif message:
                conversation.say(message)
        except KeyboardInterrupt:
            continue
        except EOFError:
            return
        except IdunnoError as error:
            is_full = conversation.turns and "maximum context length" in str(error)
            report(f"{error}; {CLEAR} starts a new conversation" if is_full else str(error))


async def _check(cluster: Cluster, model: str) -> None:
    """Raises IdunnoError, before the user has typed anything."""
    from idunno.models.openai import CHAT

    if CHAT not in (await cluster.signature(model)).endpoints:
        raise InvalidArgument(f"{model} is not a chat model: use `idunno predict {model}`")


def _piped() -> str:
    content = sys.stdin.buffer.read(INPUT_BYTES_MAX + 1)
    if len(content) > INPUT_BYTES_MAX:
        raise usage(f"standard input has more than {INPUT_BYTES_MAX >> 20} MiB")
    try:
        return document_text(content)
    except UnicodeDecodeError as error:
        raise usage(f"standard input is not UTF-8 text: {error}") from None


COMMANDS = [chat]

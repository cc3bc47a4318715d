# The settings of a model that stands for OpenAI-compatible servers
# (docs/internals/decisions/0080-secrets.md), and of an engine: such a server in a container.
#
# Rule 1: the settings are validated whenever they are made or read, so by the worker too.
# Rule 2: an error never quotes an address or the value of `key_env`. Either may hold a secret, and
#         the cluster stores why a deploy has failed.
from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, Final, NamedTuple, TypeAlias, TypeVar

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.repositories import Choices
from idunno.models.openai import CHAT, COMPLETIONS, EMBEDDINGS, RERANK, TRANSCRIPTIONS

KIND: Final = "upstream"
PREFIX: Final = "openai:"
FILE: Final = "idunno-upstream.json"
FILE_BYTES_MAX: Final = 64 * 1024
ADDRESSES_MAX: Final = 32
KEY_PREFIX: Final = "IDUNNO_UPSTREAM_KEY"
CA_VARIABLE: Final = "IDUNNO_UPSTREAM_CA"
OPTIONS: Final = ("model", "key_env", "timeout", "batch_requests")
ENGINE_OPTIONS: Final = ("model", "key_env", "batch_requests")
SILENCE_S: Final = 300.0
SILENCE_MAX_S: Final = 590
"""For how long a server may be silent. The runner ends a request after 600 s."""
TASKS: Final = {
    "text-generation": (CHAT, COMPLETIONS),
    "text-completion": (COMPLETIONS,),
    "feature-extraction": (EMBEDDINGS,),
    "text-ranking": (RERANK,),
    "automatic-speech-recognition": (TRANSCRIPTIONS,),
}
"""The endpoints of each task, by its name on the Hugging Face Hub, if it has one there."""
SHORT_TASKS: Final = dict(zip(("chat", "completions", "embeddings", "rerank", "transcriptions"), TASKS, strict=True))

_address: Final = re.compile(
    r"(https?)://((?:([\w.-]{1,253})|\[([\da-f:.]{2,45})\])(?::([1-9]\d{0,4}))?)((?:/[\w.~%:+-]+){0,20})/?",
    re.ASCII | re.IGNORECASE,
).fullmatch

T = TypeVar("T")
_Tasks: TypeAlias = Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
_Name: TypeAlias = Annotated[str, msgspec.Meta(max_length=500)]
_Requests: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=128)]


class Address(NamedTuple):
    is_tls: bool
    host: str
    port: int
    authority: str
    """As in the Host header."""
    path: str


def read_address(text: str, number: int = 1) -> Address:
    """Raises InvalidArgument."""
    if (match := _address(text)) is None or int(match[5] or 0) > 65_535:
        raise InvalidArgument(
            f"address {number} must look like http://HOST:PORT/v1 or https://HOST/v1, without credentials or a query: "
            "see `idunno docs openai-api`"
        )
    is_tls = match[1].lower() == "https"
    return Address(is_tls, match[3] or match[4], int(match[5] or (443 if is_tls else 80)), match[2], match[6] or "/v1")


class Upstream(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The content of FILE. Raises InvalidArgument."""

    addresses: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=ADDRESSES_MAX)]
    tasks: _Tasks = ("text-generation",)
    """`predict` does the first."""
    model: _Name = ""
    """Its name on the servers; "": the only one that they list at deploy."""
    key_env: str = ""
    timeout: Annotated[float, msgspec.Meta(gt=0, le=SILENCE_MAX_S)] = SILENCE_S
    batch_requests: _Requests = 4
    """How many requests of jobs one node has open for each server."""

    def __post_init__(self) -> None:
        if len({read_address(one, number) for number, one in enumerate(self.addresses, 1)}) < len(self.addresses):
            raise InvalidArgument("an address is given twice: name each server once")
        _check_tasks(self.tasks)
        if self.key_env and not re.fullmatch(rf"{KEY_PREFIX}(_\w{{1,60}})?", self.key_env, re.ASCII):
            raise InvalidArgument(
                f"key_env must name a variable of the nodes, either {KEY_PREFIX} or {KEY_PREFIX}_NAME: "
                "see `idunno docs openai-api`"
            )


class Engine(msgspec.Struct, frozen=True, omit_defaults=True):
    """How a container is served at /v1, with fields as in Upstream. Raises InvalidArgument."""

    tasks: _Tasks
    model: _Name = ""
    key_env: str = ""  # one of the container's variables or secrets
    batch_requests: _Requests = 32

    def __post_init__(self) -> None:
        _check_tasks(self.tasks)
        if self.key_env and not re.fullmatch(r"[A-Za-z_]\w{0,127}", self.key_env, re.ASCII):
            raise InvalidArgument("key_env must be the name of the container's secret that holds the key")


def _check_tasks(tasks: tuple[str, ...]) -> None:
    if not TASKS.keys() >= set(tasks):
        raise InvalidArgument(f"the task of a server must be one or more of {', '.join(SHORT_TASKS)}")


def starts_model(start: Iterable[str], model: str) -> bool:
    """Whether a container's start asks for the model. `start`: its command, its arguments and the
    values of its variables. In a line that calls Ollama, only its commands that get one count."""
    name = rf"(?<![\w.:/-]){re.escape(model.removesuffix(':latest'))}(:latest)?(?![\w.:/-])"
    by_ollama = rf"""\bollama +(pull|run|create) +['"]?{name}"""
    return any(re.search(by_ollama if "ollama " in text else name, text) for text in start)


def is_source(path: object) -> bool:
    """A Path is never one: those are made from what users upload."""
    return isinstance(path, str) and path.startswith(PREFIX)


def of_source(source: str, choices: Choices) -> Upstream:
    """Raises InvalidArgument."""
    choices.check_options(*OPTIONS)
    if choices.quantize:
        raise InvalidArgument("the server has the weights of this model: omit --quantize")
    addresses = [one.strip().removeprefix(PREFIX) for one in source.split(",")]
    return _converted(Upstream, choices, addresses=addresses)


def choices_of(content: bytes) -> Choices:
    """Those with which `of_source` gives this stored FILE. Raises InvalidArgument."""
    options = msgspec.to_builtins(decode(content))
    del options["addresses"]
    return Choices.of(",".join(options.pop("tasks", ())), "", options)


def engine_of(choices: Choices) -> Engine | None:
    """That of a container with these choices; None for a mere web app. Raises InvalidArgument."""
    if choices.quantize:
        raise InvalidArgument("a container loads its own weights: omit --quantize")
    if not choices.task:
        if choices.options:
            raise InvalidArgument("--option is for a container with `--task`: give a program's arguments after `--`")
        return None
    if "timeout" in choices.options:
        raise InvalidArgument("a container has no option timeout: use `idunno config NAME --request-timeout SECONDS`")
    choices.check_options(*ENGINE_OPTIONS)
    return _converted(Engine, choices)


def _converted(form: type[T], choices: Choices, **fields: object) -> T:
    tasks = [SHORT_TASKS.get(one.strip(), one.strip()) for one in (choices.task or "chat").split(",")]
    try:
        return msgspec.convert({**choices.options, **fields, "tasks": tasks}, form, strict=False)
    except msgspec.ValidationError as error:
        text = str(error).replace("$.", "")
        raise InvalidArgument(text if "own-servers" in text else f"{text}: see `idunno docs openai-api`") from None


def decode(content: bytes) -> Upstream:
    """Raises InvalidArgument."""
    try:
        return msgspec.json.decode(content, type=Upstream)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidArgument(f"{FILE} is not valid: {error}") from None

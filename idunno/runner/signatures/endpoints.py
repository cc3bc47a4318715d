# What a signature records of a model that serves the OpenAI API.
from __future__ import annotations

import sys
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager

import msgspec
from msgspec.structs import replace

from idunno.models.openai import EMBEDDINGS, Handler
from idunno.models.signature import Signature
from idunno.models.vectors import PROBES
from idunno.runner.interface import calls


class _Vector(msgspec.Struct):
    embedding: tuple[float, ...]


class _Vectors(msgspec.Struct):
    data: list[_Vector]


def with_endpoints(
    signature: Signature,
    handlers: Mapping[str, Handler],
    watchdog: Callable[[], AbstractContextManager[None]],
    *,
    may_probe: bool = True,
) -> Signature:
    if not handlers:
        return signature
    signature = replace(signature, endpoints=tuple(handlers), created_s=int(time.time()))
    if EMBEDDINGS not in handlers or not may_probe:
        return signature
    with watchdog():
        ending = calls.run(handlers[EMBEDDINGS], {"model": "", "input": list(PROBES), "encoding_format": "float"})
    try:
        vectors = msgspec.json.decode(ending.json, type=_Vectors).data
    except msgspec.MsgspecError as error:  # the deploy says that the versions were not compared
        sys.stderr.write(f"no vectors to compare versions by: {ending.failure or error}\n")
        return signature
    return replace(signature, probes=tuple(tuple(round(x, 5) for x in one.embedding) for one in vectors))

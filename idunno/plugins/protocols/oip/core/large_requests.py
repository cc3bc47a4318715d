"""A request that is parsed in another process, because it is large.

Rule 1: what comes back beside the model's input is quick to decode, whatever the request contained.
"""

from __future__ import annotations

from typing import Any

import msgspec

from idunno.plugins.protocols.interface.data import Body, ModelRoute, PackedRows
from idunno.plugins.protocols.interface.errors import TooLarge
from idunno.plugins.protocols.oip.core import requests as oip


def parse(route: ModelRoute, body: bytes, json_size: int | None) -> tuple[bytes, PackedRows | Body]:
    """Implements registry.Parser. Raises IdunnoError."""
    parsed, content = oip.Reader(route).read(body, json_size)
    given = {} if oip.takes_requests(route.signature) else _bounded(oip.model_parameters(parsed))
    outputs = [
        oip.WantedOutput(one.name, _supported_only(one.parameters)) for one in (parsed.outputs or [])[: oip.OUTPUTS_MAX]
    ]
    rest = oip.InferRequest([], parsed.id, _supported_only(parsed.parameters) | given, outputs)
    return msgspec.json.encode(rest), content


def decode(rest: bytes) -> oip.ParsedRequest:
    """The request without its inputs, from `parse`."""
    return msgspec.json.decode(rest, type=oip.InferRequest)


def _supported_only(parameters: dict[str, Any] | None) -> dict[str, Any]:
    return {name: value for name in oip.PARAMETERS if isinstance(value := (parameters or {}).get(name), int)}


def _bounded(parameters: dict[str, Any]) -> dict[str, Any]:
    """Raises TooLarge."""
    if (size := len(msgspec.json.encode(parameters))) > oip.QUICK_BYTES:
        raise TooLarge(f"the request's parameters take {size} bytes: send data as inputs")
    return parameters

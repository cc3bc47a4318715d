# The parameters of a request over HTTP or RPC, for the model or application that it addresses.
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import parse_qs

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.gateway.inference.core import parameters
from idunno.gateway.inference.core.parameters import Declared, declared_by
from idunno.gateway.inference.core.request import Body, ModelRoute, PackedRows
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.models import envelopes, request_fields
from idunno.models.signature import Signature

QUERY_FIELDS_MAX: Final = 1_000
_OF_ENCODERS: Final = (
    request_fields.PREFIXES | request_fields.ENCODING | request_fields.EMBEDDING | request_fields.RERANKING
)
_TASKS_OF_ENCODERS: Final = ("feature-extraction", "text-ranking")
_has_encoder_field: Final = re.compile(rf'"({"|".join(_OF_ENCODERS)})"\s*:'.encode()).search


def of_query(target: bytes) -> dict[str, Any]:
    """The fields of a query string. A repeated name gives a list. Raises InvalidArgument."""
    try:
        # A value that is not UTF-8 is refused later, and only if the model declares its name.
        query = target.partition(b"?")[2].decode(errors="surrogateescape")
        found = parse_qs(query, keep_blank_values=True, errors="surrogateescape", max_num_fields=QUERY_FIELDS_MAX)
    except ValueError as error:
        raise InvalidArgument(f"the query string cannot be read: {error}") from error
    return {
        name.encode(errors="replace").decode(): values if len(values) > 1 else values[0]
        for name, values in found.items()
    }


def attach[Content: Body | PackedRows](
    service: InferenceService, endpoint: ModelEndpoint, content: Content, offered: Mapping[str, Any]
) -> tuple[Content, str]:
    """The content with its parameters, and a note on ignored ones. Raises InvalidArgument,
    TooLarge."""
    signature, declared = signature_and_names(service, endpoint)
    found = envelopes.split(content.content, signature, declared) if isinstance(content, Body) else None
    content, note = parameters.attach(content, offered, declared, found)
    if isinstance(content, Body) and signature is not None and _is_encoder(signature):
        note = join_notes(note, _ignored_by_encoder(content.content, signature))
    return content, note


def _is_encoder(signature: Signature) -> bool:
    is_relayed = signature.kind == "upstream" or signature.is_engine
    return signature.kind == "encoder" or (is_relayed and signature.task in _TASKS_OF_ENCODERS)


def _ignored_by_encoder(body: bytes, signature: Signature) -> str:
    """A note on other servers' fields beside a text, which never reach the model."""
    if not _has_encoder_field(body):
        return ""
    try:
        rows = msgspec.json.decode(body)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:  # the readers say what it is
        return ""
    records = [row for row in (rows if isinstance(rows, list) else [rows]) if isinstance(row, dict)]
    for record in records:
        if envelopes.prompt_may_be_text(signature, record):
            record.pop("prompt", None)
    return request_fields.ignored_note(records, _OF_ENCODERS, [one.name for one in signature.parameters])


def signature_and_names(service: InferenceService, endpoint: ModelEndpoint) -> tuple[Signature | None, Declared]:
    """The signature of the first model that reads the input, and the parameters of all models."""
    if endpoint.plan is None:
        found: tuple[Signature | None, Declared] = endpoint.codecs[_of_route]
        return found
    variants = [(one.model, one.version) for one in endpoint.plan.application.variants()]
    routes = [route for variant in variants for route in service.applications.versions(*variant)]
    return routes[0].signature if routes else None, declared_by(routes)


def _of_route(route: ModelRoute) -> tuple[Signature | None, Declared]:
    return route.signature, declared_by([route])


def takes_none(route: ModelRoute) -> bool:
    """Whether the model has no parameters, so that no field of a body can be one."""
    return declared_by([route]) == ()

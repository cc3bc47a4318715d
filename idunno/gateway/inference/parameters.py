# The parameters of a request over HTTP or RPC, for the model or application that it addresses.
from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import parse_qs

from idunno.base.errors import InvalidArgument
from idunno.gateway.inference.core import parameters
from idunno.gateway.inference.core.parameters import Content, Declared, declared_by
from idunno.gateway.inference.core.request import Body, ModelRoute
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.models import envelopes
from idunno.models.signature import Signature

QUERY_FIELDS_MAX: Final = 1_000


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


def attach(
    service: InferenceService, endpoint: ModelEndpoint, content: Content, offered: Mapping[str, Any]
) -> tuple[Content, str]:
    """The content with its parameters, and a note on ignored ones. Raises InvalidArgument,
    TooLarge."""
    signature, declared = signature_and_names(service, endpoint)
    found = envelopes.split(content.content, signature, declared) if isinstance(content, Body) else None
    return parameters.attach(content, offered, declared, found)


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


def joined(*notes: str) -> str:
    return "; ".join(filter(None, notes))

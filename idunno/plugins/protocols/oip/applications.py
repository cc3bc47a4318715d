"""Applications in the Open Inference Protocol. Several models read their input, so tensors become
rows before the first stage, and the rows of the last become tensors."""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from itertools import chain
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from idunno.plugins.protocols.interface.data import JSON, TEXT, Outputs, Signature, Tensor, TensorSpec, join_notes
from idunno.plugins.protocols.interface.errors import TooLarge
from idunno.plugins.protocols.interface.serving import ApplicationResponse, Gateway, ModelEndpoint, plain_rows
from idunno.plugins.protocols.oip.core.requests import APPLICATION

BYTES_MAX: Final = 8 * 1024 * 1024
"""Of the rows of a response. All other requests wait while they become tensors."""
_ANY_ROWS: Final = Signature(APPLICATION, (TensorSpec("value", JSON, (None,), 0, "values"),), ())


def endpoint_of(gateway: Gateway, name: str) -> ModelEndpoint:
    """The model, or else the application, which has the inputs of its first model and declares no
    outputs. Raises NotFound."""
    if name in gateway.models or (plan := gateway.applications.get(name)) is None:
        return gateway.endpoint(name)
    found, variants = gateway.resolve(name), plan.application.variants()
    first = gateway.stage_route(variants[0].model, variants[0].version) if variants else None
    signature = _ANY_ROWS
    if first is not None and (own := first.signature) is not None:
        signature = Signature(APPLICATION, own.inputs, (), schema=own.schema, training=own.training)
    route = replace(found.route, signature=signature, signature_pending=first is not None and first.signature_pending)
    endpoint = ModelEndpoint(route, found.stats, found.breaker, plan)
    endpoint.deadline_s, endpoint.wakes_s = found.deadline_s, found.wakes_s
    return endpoint


def as_tensors(outputs: Outputs) -> Outputs:
    """A tensor for each field of the rows, or the one tensor `output`. Raises TooLarge."""
    if sum(map(len, outputs.values)) > BYTES_MAX:
        raise TooLarge(f"the application returns more than {BYTES_MAX >> 20} MiB: send fewer rows, or use /models/NAME")
    rows = plain_rows(outputs)
    columns = {"output": rows}
    if rows and all(type(row) is dict and row and row.keys() == rows[0].keys() for row in rows):
        columns = {name: [row[name] for row in rows] for name in rows[0]}
    note = outputs.note
    if isinstance(outputs, ApplicationResponse) and outputs.default:
        note = join_notes(f"this is the default: {outputs.default}", note)
    return Outputs(0, (), tuple(map(_tensor, columns, columns.values(), strict=True)), note)


def _tensor(name: str, column: Sequence[Any]) -> Tensor:
    items, lengths = column, [len(column)]
    while (types := set(map(type, items))) == {list} and len(set(map(len, items))) == 1:
        lengths.append(len(items[0]))
        items = list(chain.from_iterable(items))
    shape = tuple(lengths)
    if types == {str}:
        return Tensor(name, TEXT, shape, msgspec.json.encode(items))
    if types == {bool}:
        return Tensor(name, "bool", shape, bytes(items))
    if types <= {int, float, type(None)} and all(abs(item) < 2**63 for item in items if type(item) is int):
        if types == {int}:
            return Tensor(name, "int64", shape, struct.pack(f"<{len(items)}q", *items))
        numbers = (math.nan if item is None else item for item in items)
        return Tensor(name, "float64", shape, struct.pack(f"<{len(items)}d", *numbers))
    return Tensor(name, JSON, shape[:1], msgspec.json.encode(column))

"""Passes typed outputs between the stages of a request (decision 65).

A model's response always has JSON, which clients, shadows and tracking read. Where that JSON loses
something, it also has blocks. Only then, and only if the next model can tell, does that model get
blocks, so that plain rows keep the fast paths of JSON.
"""

from __future__ import annotations

import io
from collections.abc import Sequence

import msgspec

from idunno.base.errors import ModelFailed, TooLarge
from idunno.formats import stages, typed_cells
from idunno.formats.values import Values, as_list, concatenate, count_of, values_of
from idunno.gateway.inference.core.request import BYTES_MAX, Body, ModelRoute, Outputs, PackedRows
from idunno.models import results
from idunno.models.signature import Signature, takes_raw


class StageBody(Body, frozen=True, gc=False, kw_only=True):
    """The outputs of a stage as the next one's input. `content` is their JSON."""

    outputs: Outputs


def as_input(outputs: Outputs, options: bytes) -> StageBody:
    return StageBody(*stages.as_input(outputs.values), options, outputs=outputs)


def for_model(content: Body | PackedRows, route: ModelRoute | None) -> Body | PackedRows:
    """What the model is sent: for a stage's outputs, blocks if JSON would give it other rows."""
    if type(content) is not StageBody:
        return content
    if route is not None and _needs_blocks(content, route.signature):
        return Body(results.MAGIC + content.outputs.as_blocks(), results.KIND, content.options)
    return Body(content.content, content.kind, content.options)


def _needs_blocks(body: StageBody, signature: Signature | None) -> bool:
    if signature is None:
        return bool(body.outputs.blocks)
    precision = "" if signature.training is None else signature.training.precision
    if body.outputs.blocks:  # a tensor has the type of its input anyway
        return takes_raw(signature) or bool(precision) or b"null" in body.content
    # Such a model takes JSON's numbers for float32, or a list of single values for one row.
    return precision == "float32" or (takes_raw(signature) and not body.content.startswith((b"[{", b"[[")))


def decode(outputs: Outputs, *, only_nulls: bool = False) -> Values:
    """The rows for formats/stages.py. `only_nulls`: the caller needs no types, only to know what a
    null stands for. Raises IdunnoError."""
    if not outputs.blocks or (only_nulls and not any(b"null" in value for value in outputs.values)):
        return list(map(msgspec.Raw, outputs.values))
    if len(outputs.blocks) > BYTES_MAX:
        raise TooLarge(f"a model returns more than {BYTES_MAX >> 20} MiB: send fewer rows, or run a job")
    blocks = results.blocks(io.BytesIO(results.MAGIC + outputs.blocks))
    values: Values = concatenate([values_of(block, arrays=False) for block in blocks])
    if count_of(values) != len(outputs.values):
        raise ModelFailed("a model's process sent a response that does not match the request")
    return values


def encode(values: Values, sources: Sequence[Outputs]) -> Outputs:
    """The outputs that a stage has made of these responses."""
    rows, blocks = as_list(values), b""
    if any(source.blocks for source in sources) and (column := typed_cells.encode("", rows, typed=True)).marks:
        blocks = results.encode(results.Block(0, len(rows), [column]))
    return Outputs(0, tuple(map(typed_cells.encode_json, rows)), blocks=blocks)

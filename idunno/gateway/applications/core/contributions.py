"""Contributions are no part of a prediction: they are neither kept for labels, nor compared with
those of a shadow."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.gateway.inference.core.request import Outputs
from idunno.models.parameters import BASE_VALUE, CONTRIBUTION_OUTPUTS, CONTRIBUTIONS

_ASKED: Final = b'"%b":true' % CONTRIBUTIONS.encode()
_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def predictions_in(outputs: Outputs, options: bytes) -> Outputs:
    """The outputs as they would be without the parameter. `options`: those of the request."""
    if _ASKED not in options:
        return outputs
    tensors = tuple(tensor for tensor in outputs.tensors if tensor.name not in CONTRIBUTION_OUTPUTS)
    return Outputs(outputs.version, tuple(map(_prediction, outputs.values)), tensors)


def _prediction(value: bytes) -> bytes:
    fields = _decode_object(value) if value.startswith(b"{") else {}
    if fields.pop(CONTRIBUTIONS, None) is None or fields.pop(BASE_VALUE, None) is None:
        return value
    return msgspec.json.encode(fields["output"] if list(fields) == ["output"] else fields)

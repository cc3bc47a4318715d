"""The values that protocols and the gateway exchange."""

from __future__ import annotations

from idunno.base.errors import (
    Conflict,
    DeadlineExceeded,
    DecodeError,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    NotReady,
    PermissionDenied,
    TooLarge,
)
from idunno.base.text import join_notes
from idunno.base.version import VERSION
from idunno.gateway.inference.core.packing import ITEM_BYTES, STRUCT_CODES, typed_json_kind
from idunno.gateway.inference.core.request import (
    DEADLINE_MAX_S,
    ROWS_MAX,
    Body,
    ModelRoute,
    Outputs,
    PackedRows,
    Tensor,
    parts_of,
)
from idunno.models import invocations, openai, request_fields
from idunno.models.openai import ApiError
from idunno.models.parameters import CONTRIBUTION_OUTPUTS
from idunno.models.signature import (
    BYTES,
    IMAGE,
    JSON,
    TEXT,
    Signature,
    TensorSpec,
    call_timeout_s,
    declares_tensors,
    row_size,
    takes_raw,
)
from idunno.models.timeouts import how_to_raise

__all__ = [  # noqa: RUF022
    # Errors. Each has an HTTP status.
    "Conflict", "DeadlineExceeded", "DecodeError", "Exhausted", "IdunnoError", "InvalidArgument", "ModelFailed",
    "NotFound", "NotReady", "PermissionDenied", "TooLarge",
    # A version of a model, and the types of its tensors that are not numbers.
    "ModelRoute", "Signature", "TensorSpec", "declares_tensors", "row_size", "takes_raw", "CONTRIBUTION_OUTPUTS",
    "BYTES", "IMAGE", "JSON", "TEXT",
    # What a model gets: a body that its process reads, or packed numbers. And what it returns.
    "Body", "typed_json_kind", "PackedRows", "ITEM_BYTES", "STRUCT_CODES", "parts_of", "Outputs", "Tensor",
    # Limits, and the texts for clients.
    "DEADLINE_MAX_S", "ROWS_MAX", "call_timeout_s", "how_to_raise", "join_notes", "VERSION",
    # The APIs that a model's process speaks itself: OpenAI's, and MLflow's /invocations.
    "ApiError", "openai", "request_fields", "invocations",
]  # fmt: skip

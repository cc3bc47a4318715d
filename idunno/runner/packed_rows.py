"""Reads rows of numbers that the gateway has packed for the model's inputs."""

from __future__ import annotations

from typing import Any

import numpy as np

from idunno.base.errors import Conflict, DecodeError
from idunno.inputs.tensors.feeds import Group
from idunno.ipc.inference import RowsRequest
from idunno.models.signature import TEXT, Signature, rules_of
from idunno.runner.batching.request_batch import Batch
from idunno.runner.interface.model import CallContext


class PackedRowReader:
    def __init__(self) -> None:
        self._signature: Signature | None = None  # the source of the next two fields
        self._rules = ""
        self._specs: list[tuple[str, np.dtype[Any], list[int]]] = []

    def read(self, message: RowsRequest, data: memoryview, context: CallContext) -> Batch:
        if self._signature is not context.signature:
            self._signature, self._rules = context.signature, rules_of(context.signature)
            # A dynamic axis (-1) is inferred from the data size.
            self._specs = [
                (spec.name, np.dtype(spec.type).newbyteorder("<"), [-1 if n is None else n for n in spec.row_shape])
                for spec in context.signature.inputs
                if spec.type != TEXT
            ]
        batch = Batch(message.rows, [], {})
        if message.rules != self._rules:
            batch.fail_all(Conflict("the model was just replaced by one with other inputs: send the request again"))
            return batch
        try:
            rows = self._decode(message, data)
        except ValueError as error:
            batch.fail_all(DecodeError(f"these bytes are not rows for the model: {error}"))
            return batch
        if context.policy.merged or len(batch.rows) == 1:
            batch.groups.append((rows, rows.indices))
        else:
            batch.groups.extend((rows.slice(first, last), range(first, last)) for first, last in batch.spans())
        return batch

    def _decode(self, message: RowsRequest, data: memoryview) -> Group:
        count, offset, arrays = sum(message.rows), 0, {}
        for (name, dtype, shape), size in zip(self._specs, message.sizes, strict=True):
            # Copy, because the data is not aligned, and its buffer is reused.
            arrays[name] = np.frombuffer(data[offset : offset + size], dtype).copy().reshape(count, *shape)
            offset += size
        return Group(range(count), arrays, {})

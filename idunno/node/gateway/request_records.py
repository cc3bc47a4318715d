# The id and the times of a prediction that came over the
# cluster's own port, so that `idunno trace`, the dashboard and /metrics know it.
from __future__ import annotations

import asyncio
import random
from typing import Any

from idunno.base.errors import IdunnoError
from idunno.gateway.inference.core.history import ERROR_CHARACTERS_MAX, NodeRequest, Stages
from idunno.scheduler.api.calls import PredictFile, Prediction
from idunno.wire.calls import Call


class RequestRecord:
    def __init__(self, call: Call[PredictFile], rng: random.Random) -> None:
        self.id = f"{rng.getrandbits(84):021x}"  # as long as those of a gateway
        self._call, self._clock = call, asyncio.get_running_loop().time
        self._began_s = self._read_s = self._clock()
        self._worker, self._compute_s = "", 0.0

    def read(self) -> None:
        """All of its content has come."""
        self._read_s = self._clock()

    def computed(self, worker: str, seconds: float) -> None:
        self._worker, self._compute_s = worker, seconds

    def answered(self, found: Prediction) -> NodeRequest:
        return self._ended(version=found.version, rows=found.rows)

    def failed(self, error: IdunnoError) -> NodeRequest:
        return self._ended(status=error.http_status, code=error.code, error=str(error)[:ERROR_CHARACTERS_MAX])

    def _ended(self, **outcome: Any) -> NodeRequest:
        asked, rest_s = self._call.request, self._clock() - self._read_s
        compute_s = min(self._compute_s, rest_s)
        return NodeRequest(
            request=self.id,
            model=asked.model[:ERROR_CHARACTERS_MAX],
            is_to_model=bool(asked.version),
            client=self._call.actor.name,
            stages=Stages(self._read_s - self._began_s, 0.0, rest_s - compute_s, compute_s, 0.0),
            traceparent=asked.traceparent[:ERROR_CHARACTERS_MAX],
            worker=self._worker,
            **outcome,
        )

"""Where the requests of a predictor go: to the cluster, or to a model in this process.

A backend can be pickled. The package `local` belongs to the model's process, and imports much, so
it is loaded by name, on first use.
"""

from __future__ import annotations

import sys
import uuid
from abc import ABC, abstractmethod
from collections.abc import Mapping
from importlib import import_module
from typing import IO, TYPE_CHECKING, Any, Protocol

import msgspec

from idunno.base.causes.cause import Why
from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, ModelFailed, NotFound, TooLarge
from idunno.client.connection.base import TRANSFER_S
from idunno.client.engines.requests import Plan, send
from idunno.client.engines.trust import PinnedFile, PinnedModel
from idunno.client.files.files import get_file
from idunno.client.files.transfer import sink_of
from idunno.client.serving.predictions import ROWS_MAX
from idunno.models import options
from idunno.models.kinds import FoundModel
from idunno.models.results import Block
from idunno.models.signature import Signature

if TYPE_CHECKING:
    from idunno.client.engines.pieces import Scores
    from idunno.client.sync import Cluster


class Host(Protocol):
    """A loaded model (local/hosts.py)."""

    signature: Signature
    execution: str
    threads: int

    def run(self, content: bytes, kind: str, chosen: bytes, row_errors: bool) -> tuple[Block, str]: ...
    def contents(self) -> dict[str, bytes]: ...


class Backend(ABC):
    """What runs a predictor's model."""

    rows_max: int
    """Of one request."""

    @abstractmethod
    def send(self, plan: Plan, content: bytes, kind: str, tensors: bool) -> tuple[Scores, str]:
        """The scores for the rows of a file, and a note. `tensors`: whether outputs may be arrays
        instead of JSON values. Raises what `predict` raises."""

    @abstractmethod
    def execution(self, plan: Plan) -> str: ...

    def threads(self, plan: Plan) -> int:
        """How many requests of one partition to send at once."""
        return 1


class Remote(Backend):
    """The model's workers in a cluster."""

    rows_max = ROWS_MAX

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def send(self, plan: Plan, content: bytes, kind: str, tensors: bool) -> tuple[Scores, str]:
        from idunno.client.engines.pieces import scores_of

        try:
            request = send(self.cluster._original, plan, content, kind, tensors and plan.wants_tensors)
            found = self.cluster._thread.run(request)
        except (InvalidArgument, ModelFailed) as error:
            # Table code is always searched, so its rows have failed only together.
            raise predictor_error(error, wants_search=plan.error_column and not plan.signature.batching.whole) from None
        return scores_of(found), found.note

    def execution(self, plan: Plan) -> str:
        return plan.signature.execution


class _Local(Backend):
    """A model on this machine, which is loaded on first use."""

    rows_max = sys.maxsize
    _host: Host | None = None

    @abstractmethod
    def _open(self, plan: Plan) -> Host:
        """The one that this process has for the model."""

    def host(self, plan: Plan) -> Host:
        if self._host is None:
            self._host = self._open(plan)
        return self._host

    def send(self, plan: Plan, content: bytes, kind: str, tensors: bool) -> tuple[Scores, str]:
        from idunno.client.engines.pieces import Scores, as_json
        from idunno.formats.values import values_of

        block, note = self.host(plan).run(content, kind, options.encode(plan.sent), plan.error_column)
        values = values_of(block)
        return Scores(values if tensors else as_json(values), block.errors), note

    def execution(self, plan: Plan) -> str:
        return self.host(plan).execution

    def threads(self, plan: Plan) -> int:
        return self.host(plan).threads


class Pinned(_Local):
    """A version whose files the cluster has."""

    def __init__(self, cluster: Cluster, model: PinnedModel) -> None:
        self._cluster, self._model = cluster, model

    def __reduce__(self) -> tuple[Any, ...]:
        return Pinned, (self._cluster, self._model)

    def _open(self, plan: Plan) -> Host:
        def fetch(file: PinnedFile, target: IO[bytes]) -> None:
            async def get() -> None:
                await get_file(
                    client, file.name, sink_of(target), deadline=client._deadline(TRANSFER_S), version=file.version
                )

            client = self._cluster._original
            try:
                self._cluster._thread.run(get())
            except NotFound as error:
                raise Conflict(
                    f"this predictor is for version {plan.version} of {plan.model}, whose files the cluster no longer "
                    "keeps: make a new predictor and score all partitions again"
                ) from error

        key = msgspec.msgpack.encode((self._model, plan.signature))
        host: Host = _hosts().of_pinned(key, plan.model, self._model, plan.signature, fetch)
        return host


class Carried(_Local):
    """A model of `idunno.load`. Its pickle has its files, whose path executors may not see."""

    def __init__(self, key: bytes, kind: str, contents: Mapping[str, bytes]) -> None:
        self._key, self._kind, self._contents = key, kind, contents

    @classmethod
    def load(cls, name: str, found: FoundModel) -> tuple[Carried, Signature]:
        carried = cls(uuid.uuid4().bytes, found.runtime, {})
        carried._host = host = _hosts().of_found(carried._key, name, found)
        return carried, host.signature

    def __reduce__(self) -> tuple[Any, ...]:
        contents = self._contents if self._contents or self._host is None else self._host.contents()
        return Carried, (self._key, self._kind, contents)

    def _open(self, plan: Plan) -> Host:
        host: Host = _hosts().of_contents(self._key, plan.model, self._kind, self._contents, plan.signature)
        return host


def _hosts() -> Any:
    return import_module("idunno.local.hosts")


def predictor_error(error: IdunnoError, *, wants_search: bool) -> IdunnoError:
    """The error of a predictor's request. A rejected batch, or another exception of the model's
    environment, that names no row counts as too large, so that its halves are searched."""
    is_unsearched = wants_search and not error.bad_row and error.cause.kind in (Why.BATCH_REJECTED, Why.ENVIRONMENT)
    return TooLarge(str(error)) if is_unsearched else error

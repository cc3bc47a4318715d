"""Starts dataset jobs, and reports on them."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.times import age_ms
from idunno.coordinator.state_machine.schema.dataset_commands import SubmitDataset
from idunno.features.datasets.api import DATASET_REPORT, START_DATASET, GetReport, StartDataset
from idunno.jobs import urls
from idunno.jobs.datasets.pieces import check_schema, options_of
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetReport, DatasetSpec, newest_option
from idunno.jobs.error_limit import errors_allowed
from idunno.models import options
from idunno.scheduler.handlers.jobs import owned
from idunno.wire.calls import Actor, Call, Empty, Registrar
from idunno.worker.datasets.run import Runs

READ_S: Final = 10.0


class DatasetService:
    def __init__(self, runs: Runs, registrar: Registrar) -> None:
        self._runs, self._coordinator = runs, runs.coordinator
        registrar.register(START_DATASET, self._on_start)
        registrar.register(DATASET_REPORT, self._on_report)

    async def stop(self) -> None:
        for inspector in self._runs.inspectors:
            await inspector.stop()

    async def check(self, actor: Actor, spec: DatasetSpec) -> DatasetSpec:
        """With canonical URLs. Raises InvalidArgument, PermissionDenied, Conflict."""
        spec = replace(spec, input=urls.canonical(spec.input), output=urls.as_folder(spec.output))
        if urls.contains(spec.input, spec.output) or urls.contains(spec.output, spec.input):
            raise InvalidArgument(
                f"the input {spec.input} and the output {spec.output} overlap: choose a folder beside the input"
            )
        if spec.keep and spec.keep_all:
            raise InvalidArgument("give either the columns to keep, or keep all")
        options.encode(options_of(spec))
        check_schema(spec.schema)
        if spec.max_errors is not None:
            errors_allowed(spec.max_errors, 0)
        Selection(spec)
        roster = (await self._coordinator.read(READ_S)).roster
        if needed := newest_option(spec):
            roster.require_version(*needed)
        await self._runs.stores.check(
            actor.name, spec.input.removesuffix("/"), spec.output, share_results=spec.share_results
        )
        return spec

    async def start(self, actor: Actor, job: str, spec: DatasetSpec, *, schedule: str = "", timeout_s: float) -> None:
        """A retry finds the job. Raises as `check` does, and NotFound or NotReady for the model."""
        spec = await self.check(actor, spec)
        command = SubmitDataset(job, spec.model, spec.output, msgspec.json.encode(spec, order="sorted"), schedule)
        if spec.retain:
            command = replace(command, kept_ms=age_ms(spec.retain))
        await self._coordinator.propose(command, actor=actor, request=job, timeout_s=timeout_s)

    async def _on_start(self, call: Call[StartDataset]) -> Empty:
        await self.start(call.actor, call.request.job, call.request.spec, timeout_s=call.remaining_s())
        return Empty()

    async def _on_report(self, call: Call[GetReport]) -> DatasetReport:
        record = owned(await self._coordinator.read(call.remaining_s()), call.request.job, call.actor)
        if record.dataset is None:
            raise InvalidArgument(f"job {record.job} is not a dataset job: see `idunno results {record.job}`")
        return msgspec.json.decode(record.dataset.report or b"{}", type=DatasetReport)

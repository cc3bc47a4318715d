"""A task of an application's dataset job."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed, RowsInteract
from idunno.ipc.control import FixOutputs, Sample, Sampled, TaskResult
from idunno.jobs.datasets.pieces import INTERACTING, Scoring, Types, options_of
from idunno.jobs.pipeline import params_by_step
from idunno.models import options
from idunno.models.signature import Signature
from idunno.scheduler.core.common.messages import Lease
from idunno.worker.datasets.run import Run, Runs
from idunno.worker.datasets.task import SLOWDOWN_MAX, DatasetTask
from idunno.worker.pipelines.stages import Directors, Input, Passed, StagedTask
from idunno.worker.tasks.leased_task import CALLS_S, TaskContext

PROBE_ROWS: Final = (4, 32, 256, 2_048, 16_384)
SAMPLE_US: Final = 400_000
"""The probes of a file stop growing when one has taken its share of this."""
SLOW_US: Final = 2_000_000
"""After a probe that takes this long, no other file is tried."""


class PipelineDatasetTask(StagedTask, DatasetTask):
    def __init__(self, lease: Lease, context: TaskContext, runs: Runs, directors: Directors) -> None:
        super().__init__(lease, context, runs)
        self._directors = directors

    def _readers(self) -> tuple[Signature | None, Sequence[Signature]]:
        return self._signatures[0], self._signatures[1 : len(self._pipeline.readers)]

    async def _score(self, run: Run, path: str, scoring: Scoring, row_s: float) -> TaskResult:
        self._is_whole = run.spec.per_file
        inputs = await self._inputs(path, scoring)
        self.times.queries = count = inputs[0].rows
        self._extra_s = min(CALLS_S, SLOWDOWN_MAX * row_s * count)
        return (await self._pass(inputs, range(count), run.options, scoring)).ran

    async def _inputs(self, path: str, scoring: Scoring) -> list[Input]:
        """Each reader has its own types and parameters."""
        if len(scoring.types.readers) != len(self._pipeline.readers):
            raise InvalidArgument("the types in the manifest are damaged: score all files again with --all")
        params, spec = params_by_step(self._pipeline, self._signatures, scoring.spec.params), scoring.spec
        first, *others = (
            Input(path, scoring.piece.kind, 0, split=replace(scoring, types=types, spec=replace(spec, params=own)))
            for types, own in zip(scoring.types.readers, params, strict=False)
        )
        counted = await self._count(0, first)
        return [source._replace(rows=counted.queries) for source in (first._replace(counted=counted), *others)]

    async def _sample(self, request: Sample) -> Sampled:
        spec, readers = request.spec, list[Sampled]()
        self._is_whole = spec.per_file
        params = params_by_step(self._pipeline, self._signatures, spec.params)
        for step in range(len(self._pipeline.readers)):
            own = replace(request, spec=replace(spec, params=params[step]), is_stage=True)
            with self._naming(step):
                readers.append(await self._sample_with(self._host_of(step), own))
        types = Types(kept=readers[0].types.kept, outputs="null", readers=tuple(reader.types for reader in readers))
        sampled = replace(await self._probe_all(request, types), note=self._note([reader.note for reader in readers]))
        async with self._directors.take(self.lease.job, self._context.slot_count) as director:
            return await director.sample(FixOutputs(sampled, spec), timeout_s=self._context.task_limit_s)

    async def _probe_all(self, request: Sample, types: Types) -> Sampled:
        """The form and the cost of the application's outputs. A bad file fails later by itself."""
        copies = [(path, piece) for path, piece in request.copies if piece.span is None or piece.span.last]
        probes, errors = list[Passed](), list[InvalidArgument | ModelFailed]()
        for path, piece in copies:
            try:
                async for probe in self._probes(path, Scoring(piece, request.spec, types, 0), SAMPLE_US // len(copies)):
                    types = replace(types, outputs=probe.directed.form)
                    probes.append(probe)
            except RowsInteract as error:
                raise RowsInteract(INTERACTING) from error
            except (InvalidArgument, ModelFailed) as error:
                errors.append(error)
            if types.outputs != "null" and probes[-1].ran.timing.sum_us > SLOW_US:
                break
        if not any(probe.ran.done for probe in probes):
            first = next((probe.directed.first_error for probe in probes), "")
            raise errors[0] if errors else InvalidArgument(f"no sampled row gets an output; the first fails in {first}")
        largest = max(probes, key=lambda probe: (probe.ran.done, -probe.ran.timing.sum_us))
        rows, took_us = largest.ran.timing.count, largest.ran.timing.sum_us
        return Sampled(types, max(1, 1000 * took_us // rows), 16 + largest.largest_bytes // rows)

    async def _probes(self, path: str, scoring: Scoring, share_us: int) -> AsyncIterator[Passed]:
        """Of more and more of the first rows. The first one also pays for warming up."""
        inputs, chosen = await self._inputs(path, scoring), options.encode(options_of(scoring.spec))
        count, times_us = inputs[0].rows, list[int]()
        for rows in sorted({count if self._is_whole else min(count, rows) for rows in PROBE_ROWS} - {0}):
            probe = await self._pass(inputs, range(rows), chosen, scoring)
            yield probe
            times_us.append(probe.ran.timing.sum_us)
            if probe.ran.done and times_us[-1] > min(SLOW_US, max(share_us, 2 * min(times_us))):
                return

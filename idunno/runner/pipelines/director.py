"""Takes the rows of one task through the stages of an application, in a process without a model.

Its generators yield each call of a model, and are sent that call's blocks. Rows are named by
their positions in the task.
"""

from __future__ import annotations

import io
import math
import zlib
from collections.abc import Generator, Sequence
from functools import cache
from itertools import accumulate
from pathlib import Path
from typing import Final

import msgspec
import numpy as np
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.base.malloc import keep_large_blocks
from idunno.formats import stages
from idunno.formats.ensembles import Member
from idunno.formats.typed_cells import encode_json
from idunno.formats.values import Values, as_columns, as_list, concatenate, count_of, values_of
from idunno.inputs.common.rows import Array
from idunno.ipc.control import Direct, Direction, Skipped, StepCall
from idunno.jobs.pipeline import params_by_step
from idunno.models import envelopes, options, results
from idunno.models.options import Options
from idunno.runner.encoders.blocks import BlockEncoder
from idunno.runner.interface.model import Results
from idunno.runner.pipelines import array_ensembles
from idunno.runner.pipelines.task_rows import StageOutputs, TaskRows

PRIMES: Final = (2, 3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37, 41, 43, 47, 53)
"""One for each stage. The multiples of their roots are spread evenly, and independently of each
other and of any period in the rows."""


def direct(request: Direct) -> Generator[Direction, bytes, None]:
    """The calls of a task, and then its output. Raises ModelFailed, InvalidArgument, OSError."""
    keep_large_blocks()
    yield (yield from Director(request).run())


def split_choices(numbers: Array, weights: Sequence[float], stage: int) -> Array:
    """The variant for each of these rows, which depends on nothing but its number."""
    points = np.asarray(numbers, np.uint64) * np.uint64(math.isqrt(PRIMES[stage - 1] << 128) % 2**64)
    bounds = np.cumsum(weights[:-1]) / sum(weights)
    return np.searchsorted(bounds, points / 2.0**64, side="right")


class Director:
    """The stages of one task, and what its rows have become so far."""

    def __init__(self, request: Direct) -> None:
        self._request, self._pipeline = request, request.pipeline
        self._chosen = options.decode(request.options)
        self._params = params_by_step(request.pipeline, request.signatures, self._chosen.params)
        self._rows = TaskRows(request)
        self._inputs: StageOutputs | None = None  # of the present stage; None: the job's input

    def run(self) -> Generator[Direction, bytes, Direction]:
        steps, outputs = self._pipeline.steps, StageOutputs.joined([])
        for stage, (mode, _) in enumerate(self._pipeline.stages, 1):
            if stage > 1 and mode != "choose":
                self._inputs = outputs
            parts: list[StageOutputs] = []
            for members, rows in self._routes(stage, mode, outputs).items():
                answers = []
                for step in members:
                    answers.append((yield from self._call(step, self._rows.good(rows))))
                self._rows.versions[rows] = steps[members[-1]].version
                parts += self._combine(stage, members, answers, self._rows.good(rows))
            outputs = StageOutputs.joined(parts)
        return self._rows.finish(outputs)

    def _routes(self, stage: int, mode: str, before: StageOutputs) -> dict[tuple[int, ...], Array]:
        """The rows, by the steps that they go to. `before`: the outputs of the previous stage."""
        steps = {at: step for at, step in enumerate(self._pipeline.steps) if step.stage == stage}
        rows = self._rows.good(np.arange(self._rows.count))
        if stages.calls_all(mode) or (mode == "split" and len(steps) == 1):
            return {tuple(steps): rows}
        if mode == "split":
            choices = split_choices(self._numbers(rows), [float(step.weight) for step in steps.values()], stage)
        else:
            by_when = {step.when: choice for choice, step in enumerate(steps.values())}
            choose = cache(lambda key: by_when[stages.choice(key, by_when)])
            choices = np.full(len(rows), -1)
            for at, output in enumerate(as_list(before.of(rows))):
                try:
                    choices[at] = choose(stages.choice_key(output))
                except ModelFailed as error:
                    self._rows.fail(rows[at], f"{self._pipeline.where(stage)}: {error}")
        return {(step,): rows[choices == choice] for choice, step in enumerate(steps)}

    def _numbers(self, rows: Array) -> Array:
        """The numbers by which rows are split, however the input is divided. Each file has a start
        of its own, or all small files would go to one variant."""
        split, in_file = self._request.split, self._rows.first + rows
        starts = [zlib.crc32(name.encode()) for name, _ in split.piece.files] if split else [0]
        if split and split.piece.is_table_group:
            counts = split.piece.file_rows
            numbers: Array = np.repeat(np.add(starts, counts) - np.cumsum(counts), counts)[rows] + rows
            return numbers
        return np.take(starts, in_file) if len(starts) > 1 else starts[0] + in_file

    def _call(self, step: int, rows: Array) -> Generator[Direction, bytes, StageOutputs]:
        """The model's output for each of the rows that it does not fail on."""
        if not len(rows):
            return StageOutputs(rows, [])
        if self._inputs is None:
            content = yield self._with_job_input(step, rows)
            return self._read(step, content, np.arange(self._rows.count), rows)
        content = yield self._with_outputs(step, self._inputs.of(rows))
        return self._read(step, content, rows, rows)

    def _with_job_input(self, step: int, rows: Array) -> Direction:
        """The call of a model that reads these rows from the job's input."""
        is_skipped = np.ones(self._rows.count, bool)
        is_skipped[rows] = False
        skipped = Skipped(self._request.first, np.packbits(is_skipped).tobytes() if is_skipped.any() else b"")
        chosen = replace(self._chosen, params=self._params[step], columnar=True, typed=self._pipeline.is_typed)
        return Direction(0, StepCall(step, options.encode(chosen), skipped))

    def _with_outputs(self, step: int, outputs: Values) -> Direction:
        """The call of a model that reads these outputs, which may hold some of its parameters."""
        params, signature, is_typed = self._params[step], self._request.signatures[step], self._pipeline.is_typed
        declared = [parameter.name for parameter in signature.parameters]
        if not is_typed or any(isinstance(outputs, list) or name in as_columns(outputs) for name in declared):
            content, kind = stages.as_input(list(map(encode_json, as_list(outputs))))
            if declared and (written := envelopes.split(content, signature, declared)):
                changed = [name for name, new in written.offered.items() if params.get(name, new) != new]
                envelopes.check_once(params, changed)
                content, params = written.content, params | written.offered
        rows = count_of(outputs)
        if is_typed:
            blocks = BlockEncoder(columnar=True, typed=True).add(0, range(rows), Results(as_columns(outputs)), None)
            content, kind = b"".join((results.MAGIC, *blocks)), results.KIND
        Path(self._request.out_path).write_bytes(content)
        chosen = options.encode(Options(params, columnar=True, typed=is_typed))
        return Direction(len(content), StepCall(step, chosen, kind=kind, rows=rows))

    def _read(self, step: int, content: bytes, read: Array, rows: Array) -> StageOutputs:
        """The outputs of a call. `read`: the rows that its blocks have. `rows`: those of them that
        were not skipped."""
        where = self._pipeline.where(self._pipeline.steps[step].stage, self._pipeline.steps[step])
        blocks = list(results.blocks(io.BytesIO(content)))
        if (count := sum(block.count for block in blocks)) != len(read):
            raise ModelFailed(
                f"{where}: it returned {count} outputs for {len(read)} rows, but a job needs one for each"
            )
        self._rows.keep_columns_of(blocks)
        starts = accumulate((block.count for block in blocks), initial=0)
        errors = {
            start + at: text for start, one in zip(starts, blocks, strict=False) for at, text in one.errors.items()
        }
        failed = np.array(list(errors), np.int64)
        for at in failed[np.isin(read[failed], rows)].tolist() if errors else ():
            self._rows.fail(read[at], f"{where}: {errors[at]}")
        return StageOutputs(np.delete(read, failed), self._passed_on(concatenate(list(map(values_of, blocks)))))

    def _combine(
        self, stage: int, steps: Sequence[int], answers: Sequence[StageOutputs], rows: Array
    ) -> list[StageOutputs]:
        """The stage's outputs for these rows. Halving finds those that cannot be combined."""
        mode, part = self._pipeline.stages[stage - 1]
        named = [(self._pipeline.steps[at], self._request.signatures[at]) for at in steps]
        members = [Member.of(step.name, float(step.weight), signature) for step, signature in named]

        def of_rows(some: Array) -> list[StageOutputs]:
            try:
                outputs = array_ensembles.combine(mode, members, [answer.of(some) for answer in answers], part)
            except ModelFailed as error:
                if len(some) > 1:
                    return of_rows(some[: len(some) // 2]) + of_rows(some[len(some) // 2 :])
                self._rows.fail(some[0], f"{self._pipeline.where(stage)}: {error}")
                return []
            return [StageOutputs(some, self._passed_on(outputs))]

        return of_rows(rows) if len(rows) else []

    def _passed_on(self, outputs: Values) -> Values:
        """The outputs as the job's stages see them. A stored job that release 0.4.0 may have
        begun keeps only what JSON holds, so that all attempts agree."""
        return outputs if self._pipeline.is_typed else msgspec.json.decode(encode_json(as_list(outputs)), type=list)

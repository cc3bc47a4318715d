"""Takes the rows of one task through the stages of an application, in a process without a model.

Its generators yield each call of a model, and are sent the path of that call's blocks. Rows are
named by their positions in the task.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import Final

import msgspec
import numpy as np
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.formats import stages
from idunno.formats.ensembles import Member
from idunno.ipc.control import Direct, Directed, Skipped, StepCall
from idunno.jobs.pipeline import params_by_step
from idunno.models import envelopes, options, results
from idunno.models.options import Options
from idunno.runner.pipelines.task_rows import TaskRows

PRIMES: Final = (2, 3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37, 41, 43, 47, 53)
"""One for each stage. The multiples of their roots are spread evenly, and independently of each
other and of any period in the rows."""


def direct(request: Direct) -> Generator[Directed, str, None]:
    """Raises ModelFailed, InvalidArgument, OSError."""
    yield (yield from Director(request).run())


def split_choices(numbers: Sequence[int], weights: Sequence[float], stage: int) -> list[int]:
    """The variant for each of these rows, which depends on nothing but its number."""
    points = np.asarray(numbers, np.uint64) * np.uint64(math.isqrt(PRIMES[stage - 1] << 128) % 2**64)
    bounds = np.cumsum(weights[:-1]) / sum(weights)
    return list(np.searchsorted(bounds, points / 2.0**64, side="right").tolist())


class Director:
    def __init__(self, request: Direct) -> None:
        self._request, self._pipeline = request, request.pipeline
        self._chosen = options.decode(request.options)
        self._params = params_by_step(request.pipeline, request.signatures, self._chosen.params)
        self._rows = TaskRows(request)
        self._inputs: dict[int, bytes] | None = None  # of the present stage; None: the job's input

    def run(self) -> Generator[Directed, str, Directed]:
        steps, outputs = self._pipeline.steps, dict[int, bytes]()
        for stage, (mode, _) in enumerate(self._pipeline.stages, 1):
            if stage > 1 and mode != "choose":
                self._inputs = outputs
            routes, outputs = self._routes(stage, mode, outputs), {}
            for members, rows in routes.items():
                answers = []
                for step in members:
                    answers.append((yield from self._call(step, self._rows.good(rows))))
                self._rows.versions[rows] = steps[members[-1]].version
                outputs |= self._combine(stage, members, answers, self._rows.good(rows))
        return self._rows.finish(outputs)

    def _routes(self, stage: int, mode: str, before: dict[int, bytes]) -> dict[tuple[int, ...], list[int]]:
        """The rows, by the steps that they go to. `before`: the outputs of the previous stage."""
        steps = {at: step for at, step in enumerate(self._pipeline.steps) if step.stage == stage}
        rows = self._rows.good(range(self._rows.count))
        if stages.calls_all(mode) or (mode == "split" and len(steps) == 1):
            return {tuple(steps): rows}
        routes: list[list[int]] = [[] for _ in steps]
        if mode == "split":
            weights = [float(step.weight) for step in steps.values()]
            for row, choice in zip(rows, split_choices(self._numbers(rows), weights, stage), strict=True):
                routes[choice].append(row)
        else:
            by_output = {step.when: route for step, route in zip(steps.values(), routes, strict=True)}
            for row in rows:
                try:
                    by_output[stages.choice(before[row], by_output)].append(row)
                except ModelFailed as error:
                    self._rows.errors[row] = f"{self._pipeline.where(stage)}: {error}"
        return {(step,): route for step, route in zip(steps, routes, strict=True)}

    def _numbers(self, rows: Sequence[int]) -> list[int]:
        """They stay the same however the input is divided. Each file has a start of its own, or all
        small files would go to one variant."""
        split, first = self._request.split, self._rows.first
        starts = [zlib.crc32(name.encode()) for name, _ in split.piece.files] if split else [0]
        return [starts[first + row] if len(starts) > 1 else starts[0] + first + row for row in rows]

    def _call(self, step: int, rows: list[int]) -> Generator[Directed, str, dict[int, bytes]]:
        """The model's output for each of the rows that it does not fail on."""
        if not rows:
            return {}
        if self._inputs is None:
            path = yield self._with_job_input(step, rows)
            return self._read(step, path, range(self._rows.count), rows)
        path = yield self._with_outputs(step, [self._inputs[row] for row in rows])
        return self._read(step, path, rows, rows)

    def _with_job_input(self, step: int, rows: list[int]) -> Directed:
        is_skipped = np.ones(self._rows.count, bool)
        is_skipped[rows] = False
        skipped = Skipped(self._request.first, np.packbits(is_skipped).tobytes() if is_skipped.any() else b"")
        chosen = replace(self._chosen, params=self._params[step], columnar=True)
        return Directed(0, StepCall(step, options.encode(chosen), skipped))

    def _with_outputs(self, step: int, outputs: list[bytes]) -> Directed:
        (content, kind), params = stages.as_input(outputs), self._params[step]
        signature = self._request.signatures[step]
        declared = [parameter.name for parameter in signature.parameters]
        if declared and (written := envelopes.split(content, signature, declared)):  # by the stage before
            envelopes.check_once(
                params, [name for name, new in written.offered.items() if params.get(name, new) != new]
            )
            content, params = written.content, params | written.offered
        Path(self._request.out_path).write_bytes(content)
        chosen = options.encode(Options(params, columnar=True))
        return Directed(len(content), StepCall(step, chosen, kind=kind, rows=len(outputs)))

    def _read(self, step: int, path: str, read: Sequence[int], rows: list[int]) -> dict[int, bytes]:
        """`read`: the rows that the blocks have. `rows`: those of them that were not skipped."""
        where = self._pipeline.where(self._pipeline.steps[step].stage, self._pipeline.steps[step])
        with open(path, "rb") as file:
            blocks = list(results.blocks(file))
        if (count := sum(block.count for block in blocks)) != len(read):
            raise ModelFailed(
                f"{where}: it returned {count} outputs for {len(read)} rows, but a job needs one for each"
            )
        self._rows.keep_columns_of(blocks)
        outputs, errors, encode = list[bytes](), dict[int, str](), msgspec.json.Encoder().encode
        for block in blocks:
            first = len(outputs) + len(errors)
            errors.update((read[first + at], error) for at, error in block.errors.items())
            outputs += map(encode, results.row_outputs(block))
        if errors:
            self._rows.errors.update((row, f"{where}: {errors[row]}") for row in rows if row in errors)
            read = [row for row in read if row not in errors]
        return dict(zip(read, outputs, strict=True))

    def _combine(
        self, stage: int, steps: Sequence[int], answers: Sequence[dict[int, bytes]], rows: list[int]
    ) -> dict[int, bytes]:
        mode, part = self._pipeline.stages[stage - 1]
        named = [(self._pipeline.steps[at], self._request.signatures[at]) for at in steps]
        members = [Member.of(step.name, float(step.weight), signature) for step, signature in named]

        def of_rows(some: list[int]) -> dict[int, bytes]:
            try:
                outputs = stages.combine(mode, members, [[answer[row] for row in some] for answer in answers], part)
            except ModelFailed as error:
                if len(some) > 1:
                    return of_rows(some[: len(some) // 2]) | of_rows(some[len(some) // 2 :])
                self._rows.errors[some[0]] = f"{self._pipeline.where(stage)}: {error}"
                return {}
            return dict(zip(some, outputs, strict=True))

        return of_rows(rows) if rows else {}

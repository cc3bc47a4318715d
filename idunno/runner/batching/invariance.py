"""The batch-invariance check. It finds out whether the other rows of a call change a row's outputs,
and which axis of each output is the batch axis.

Each row is run alone, then with the others, then in reverse order beside much larger values. Only
fields that are not random are compared, and they must tell the rows apart. The check can show that
rows interact, but not that they never do. So it can only withdraw the permission to merge requests.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.formats.comparison import TOLERANCE, TOLERANCE_FLOAT16, Baseline
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import BatchPolicy, Mode, Reason
from idunno.models.signature import TensorSpec
from idunno.runner.batching.missing_values import missing_mask, with_missing_values
from idunno.runner.batching.rejections import is_oom
from idunno.runner.interface.model import BatchRejected
from idunno.runner.interface.outputs import split_rows

ALONE_S: Final = 0.5
"""The time for running rows alone. Up to three more runs of them follow."""
SLOW_S: Final = 0.25
REPEATED_ROWS: Final = 4
"""If the complete rows took SLOW_S, only so many run again beside those with missing values."""

Run: TypeAlias = Callable[[Group], list[Any]]
"""One call. It returns the outputs unsplit, in the signature's order. Raises ModelFailed."""


@dataclass(frozen=True, slots=True)
class Check:
    outputs: Sequence[TensorSpec]
    run: Run
    clock: Callable[[], float]
    unknown_axes: Collection[str] = ()

    def verdict(
        self, policy: BatchPolicy, rows: Group, outliers: Group | None = None, *, add_missing: bool
    ) -> BatchPolicy:
        """`outliers`: rows with larger values. Raises ModelFailed if the model rejects each row.

        Code is checked on complete rows first, and then with missing values: if only those change
        outputs, the other rows may still run together. `add_missing`: also try missing values that
        the rows do not have. A model may hang on them, so do not use it while a request waits.
        """
        has_missing = missing_mask(rows.rows)
        complete = np.flatnonzero(~has_missing).tolist()
        if policy.merged or len(complete) < 2:
            return self._compare(policy, rows, outliers)
        began_s = self.clock()
        found = self._compare(policy, rows.take(complete), outliers)
        repeated = complete if self.clock() - began_s < SLOW_S else complete[:REPEATED_ROWS]
        if not found.is_decided and has_missing.any():
            return self._compare(policy, rows, outliers)
        # What seems random may be state, such as a running mean, which a NaN would corrupt for
        # good.
        add_missing = add_missing and found.reason is not Reason.PASSED_WITH_RANDOM
        if not found.is_batched or not (add_missing or has_missing.any()):
            return found
        with self._guard_state(rows.take(complete[-1:])) if add_missing else nullcontext():
            rows = rows.take(sorted([*repeated, *np.flatnonzero(has_missing).tolist()]))
            second = self._compare(found, with_missing_values(rows) if add_missing else rows)
        return replace(found, mode=Mode.MISSING_ALONE) if second.mode is Mode.ALONE else found

    def with_axes(self, policy: BatchPolicy, runs: Sequence[tuple[list[Any], int]]) -> BatchPolicy:
        """`runs`: outputs, and the number of their rows. An output's batch axis has that length in
        every run."""
        axes = []
        for i, (spec, declared) in enumerate(zip(self.outputs, policy.axes, strict=True)):
            shapes = [(_shape(outputs[i]), count) for outputs, count in runs]
            candidates = [
                axis
                for axis in range(min(len(shape) for shape, _ in shapes))
                if (axis == declared or spec.name in self.unknown_axes)
                and all(shape[axis] == count for shape, count in shapes)
            ]
            axes.append(candidates[0] if candidates else None)
        return replace(policy, axes=tuple(axes))

    def _compare(self, policy: BatchPolicy, rows: Group, outliers: Group | None = None) -> BatchPolicy:
        rows, alone = self._run_alone(rows)
        extra = [self.run(outliers.take([0]))] if outliers else []
        backwards = rows.take(range(rows.count)[::-1])
        if outliers:
            arrays = {name: np.concatenate([array, outliers.rows[name]]) for name, array in backwards.rows.items()}
            backwards = Group(range(rows.count + outliers.count), arrays, rows.shared)
        runs: list[tuple[list[Any], int]] = []
        failure = ""
        try:
            for batch in (rows, backwards):
                runs.append((self.run(batch), batch.count))
        except ModelFailed as error:
            failure = str(error)
            if policy.whole and isinstance(error, BatchRejected) and error.outputs > 1:
                return policy.interacting("the number of outputs")
        policy = self.with_axes(policy, [*((outputs, 1) for outputs in (*alone, *extra)), *runs])
        if not failure:
            return self._judge(policy, rows, alone, runs)
        if is_oom(failure):
            return policy.decide(Mode.UNDECIDED, Reason.INCONCLUSIVE, "there was no memory for a batch")
        if policy.whole and self._outputs(rows.take([0] * (rows.count + 1))):
            return policy.interacting("the success")  # the rows' values made it fail, not their number
        if outliers:  # every user can read the verdict, so it quotes an error only for synthetic rows
            return policy.decide(Mode.ALONE, Reason.OTHER, failure)
        return policy.decide(Mode.ALONE, Reason.FAILS_TOGETHER)

    def _judge(
        self, policy: BatchPolicy, rows: Group, alone: Sequence[list[Any]], runs: Sequence[tuple[list[Any], int]]
    ) -> BatchPolicy:
        """`runs`: of the rows in their order, and in reverse."""
        baselines: list[Baseline] = []
        again: list[list[Any]] = []
        changed, keeps_order, ignores_order = "", True, False
        for i, (spec, axis) in enumerate(zip(self.outputs, policy.axes, strict=True)):
            baseline = baseline_of(spec, [split_rows(outputs[i], spec.name, axis, 1)[0] for outputs in alone])
            baselines.append(baseline)
            forwards, reverse = (
                split_rows(outputs[i], spec.name, axis, count)[: rows.count] for outputs, count in runs
            )
            if not (baseline.differs_from(forwards) or baseline.differs_from(reverse[::-1])):
                continue
            if axis is None:
                return policy.decide(Mode.ALONE, Reason.OTHER, f"{spec.name} belongs to the whole batch, not to a row")
            again = again or [self.run(rows.take([row])) for row in range(rows.count)]
            baseline.ignore_random([split_rows(outputs[i], spec.name, axis, 1)[0] for outputs in again])
            if baseline.differs_from(forwards) or baseline.differs_from(reverse[::-1]):
                changed = changed or spec.name
                in_batch = baseline_of(spec, forwards)
                ignores_order = ignores_order or (in_batch.has_distinct_rows and not in_batch.differs_from(reverse))
                keeps_order = keeps_order and not any(map(baseline.is_reordered_in, (forwards, reverse[::-1])))
        if changed and keeps_order and ignores_order:
            return policy.decide(Mode.ALONE, Reason.SORTS)
        if changed:
            return replace(policy.interacting(changed), whole=policy.whole and keeps_order)
        if all(baseline.is_all_random for baseline in baselines):
            return policy.decide(Mode.ALONE, Reason.ALL_RANDOM)
        if again:
            policy = replace(policy, merged=False)
        if not any(baseline.has_distinct_rows for baseline in baselines):
            return policy.decide(Mode.UNDECIDED, Reason.INCONCLUSIVE, "all outputs so far are equal")
        return policy.decide(Mode.TOGETHER, Reason.PASSED_WITH_RANDOM if again else Reason.PASSED)

    def _run_alone(self, rows: Group) -> tuple[Group, list[list[Any]]]:
        """The rows that the model takes alone, as many as there is time for, and their outputs.
        Raises ModelFailed if there is none."""
        deadline_s = self.clock() + ALONE_S
        found: dict[int, list[Any]] = {}
        failures: list[ModelFailed] = []
        for i in range(rows.count):
            if i >= 2 and found and self.clock() >= deadline_s:
                break
            try:
                found[i] = self.run(rows.take([i]))
            except ModelFailed as error:
                failures.append(error)
        if not found:
            raise failures[0]
        indices = list(found) * (2 if len(found) == 1 else 1)  # a duplicate reveals the outputs' axes
        return rows.take(indices), [found[i] for i in indices]

    def _outputs(self, rows: Group) -> list[Any]:
        """[]: the model rejects the rows."""
        try:
            return self.run(rows)
        except ModelFailed:
            return []

    @contextmanager
    def _guard_state(self, row: Group) -> Iterator[None]:
        """End the process if the row has other outputs afterwards: the model has kept a synthetic
        missing value. The next process gets none."""
        before = Baseline([self._outputs(row)])
        yield
        if before.differs_from([self._outputs(row)]):
            raise SystemExit("missing values in the batch-invariance check have changed the model's state")


def baseline_of(spec: TensorSpec, alone: Sequence[Any]) -> Baseline:
    return Baseline(alone, TOLERANCE_FLOAT16 if spec.type == "float16" else TOLERANCE)


def _shape(output: Any) -> tuple[int, ...]:
    return np.shape(output) if isinstance(output, np.ndarray) else (len(output),) if isinstance(output, list) else ()

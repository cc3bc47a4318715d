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
from idunno.formats.comparison import ROUNDING_FLOAT16, ROUNDING_FLOAT32, Baseline
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import BatchPolicy, Mode, Reason
from idunno.models.signature import TensorSpec
from idunno.runner.batching.missing_values import missing_mask, with_missing_values
from idunno.runner.batching.rejections import is_oom
from idunno.runner.interface.outputs import split_rows

ALONE_S: Final = 0.5
"""The time for running rows alone. Up to three more runs of them follow."""
SLOW_S: Final = 0.25
REPEATED_ROWS: Final = 4
"""If the complete rows took SLOW_S, only so many run again beside those with missing values."""
ROUNDING_GRAPH: Final = 1e-3
"""A GPU may multiply float32 with ten bits."""

Run: TypeAlias = Callable[[Group], list[Any]]
"""One call. It returns the outputs unsplit, in the signature's order. Raises ModelFailed."""


@dataclass(frozen=True, slots=True)
class Check:
    outputs: Sequence[TensorSpec]
    run: Run
    clock: Callable[[], float]
    unknown_axes: Collection[str] = ()
    is_table_code: bool = False  # it gets rows that affect each other in one call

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
        if second.whole:
            return second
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
        policy = self.with_axes(policy, [*((outputs, 1) for outputs in (*alone, *extra)), *runs])
        if not failure:
            return self._judge(policy, rows, alone, runs)
        if is_oom(failure):
            return policy.decide(Mode.UNDECIDED, Reason.INCONCLUSIVE, "there was no memory for a batch")
        if outliers:  # every user can read the verdict, so it quotes an error only for synthetic rows
            return policy.decide(Mode.ALONE, Reason.OTHER, failure)
        return policy.decide(Mode.ALONE, Reason.FAILS_TOGETHER)

    def _judge(
        self, policy: BatchPolicy, rows: Group, alone: Sequence[list[Any]], runs: Sequence[tuple[list[Any], int]]
    ) -> BatchPolicy:
        """`runs`: of the rows in their order, and in reverse."""
        baselines: list[Baseline] = []
        again: list[list[Any]] = []
        changed, reorders, ignores_order = "", (False, False), False
        for i, (spec, axis) in enumerate(zip(self.outputs, policy.axes, strict=True)):
            singles = [split_rows(outputs[i], spec.name, axis, 1)[0] for outputs in alone]
            baseline = baseline_of(spec, singles)
            baselines.append(baseline)
            forwards, reverse = (
                split_rows(outputs[i], spec.name, axis, count)[: rows.count] for outputs, count in runs
            )
            if not (baseline.differs_from(forwards) or baseline.differs_from(reverse[::-1])):
                continue
            coarse = baseline_of(spec, singles, inner_rounding(policy))
            is_slight = not (coarse.differs_from(forwards) or coarse.differs_from(reverse[::-1]))
            if is_slight and self._ignores_neighbours(rows, i, axis, forwards):
                continue
            if axis is None:
                return policy.decide(Mode.ALONE, Reason.OTHER, f"{spec.name} belongs to the whole batch, not to a row")
            again = again or [self.run(rows.take([row])) for row in range(rows.count)]
            baseline.ignore_random([split_rows(outputs[i], spec.name, axis, 1)[0] for outputs in again])
            if baseline.differs_from(forwards) or baseline.differs_from(reverse[::-1]):
                changed = changed or spec.name
                in_batch = baseline_of(spec, forwards)
                ignores_order = ignores_order or (in_batch.has_distinct_rows and not in_batch.differs_from(reverse))
                in_order, in_reverse = map(baseline.is_reordered_in, (forwards, reverse[::-1]))
                reorders = reorders[0] or in_order, reorders[1] or in_reverse
        if policy.whole and reorders == (False, True):  # its caller has sorted them as it does
            return policy.decide(Mode.UNDECIDED, Reason.INCONCLUSIVE, "the rows are in the model's order")
        if any(reorders):
            return policy.decide(Mode.ALONE, Reason.REORDERS)
        if changed:
            found = policy.decide(Mode.ALONE, Reason.SORTS) if ignores_order else policy.interacting(changed)
            return found.in_one_call() if self.is_table_code else found
        if all(baseline.is_all_random for baseline in baselines):
            return policy.decide(Mode.ALONE, Reason.ALL_RANDOM)
        if again:
            policy = replace(policy, merged=False)
        if not any(baseline.has_distinct_rows for baseline in baselines):
            return policy.decide(Mode.UNDECIDED, Reason.INCONCLUSIVE, "all outputs so far are equal")
        return policy.decide(Mode.TOGETHER, Reason.PASSED_WITH_RANDOM if again else Reason.PASSED)

    def _ignores_neighbours(self, rows: Group, output: int, axis: int | None, together: list[Any]) -> bool:
        """Whether the first and the last row keep their outputs among their own copies. Rounding
        depends on the size of a batch and the place in it, but not on the values of other rows."""
        spec, among_copies = self.outputs[output], list(together)
        for row in (0, rows.count - 1):
            if not (outputs := self._outputs(rows.take([row] * rows.count))):
                return False
            among_copies[row] = split_rows(outputs[output], spec.name, axis, rows.count)[row]
        return not baseline_of(spec, together).differs_from(among_copies)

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
        before = Baseline([self._outputs(row)], ROUNDING_FLOAT32)
        yield
        if before.differs_from([self._outputs(row)]):
            raise SystemExit("missing values in the batch-invariance check have changed the model's state")


def baseline_of(spec: TensorSpec, alone: Sequence[Any], tolerance: float = 0.0) -> Baseline:
    return Baseline(alone, ROUNDING_FLOAT16 if spec.type == "float16" else tolerance)


def inner_rounding(policy: BatchPolicy) -> float:
    """A model may compute in a coarser type than that of its outputs."""
    return ROUNDING_GRAPH if policy.merged else ROUNDING_FLOAT32


def _shape(output: Any) -> tuple[int, ...]:
    return np.shape(output) if isinstance(output, np.ndarray) else (len(output),) if isinstance(output, list) else ()

# The batch-invariance check. It finds out whether the other rows of a call change a row's outputs,
# and which axis of each output is the batch axis.
#
# Rule 1: each row is run alone, then with the others, then in reverse order beside much larger
#         values. Only fields that are not random are compared, and they must tell the rows apart.
# Rule 2: synthetic rows are tried when a model is loaded. If they cannot be run, or all have the
#         same outputs, real rows decide later (batched_model.py).
# Rule 3: with a fixed batch size, the first axis is the batch axis unless its rows interact.
# Rule 4: the check never fails a deployment, and never interrupts a model. With synthetic rows it
#         starts no call after CHECK_S.
# Rule 5: it can show that rows interact, but not that they never do. So it can only withdraw the
#         permission to merge requests (Signature.merged).
from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.inputs.common.rows import Array
from idunno.inputs.common.values import type_of
from idunno.models.signature import (
    ALL_RANDOM,
    FAILS_TOGETHER,
    IMAGE,
    INTERACT,
    OF_A_ROW,
    TEXT,
    UNTRIED,
    Signature,
    TensorSpec,
)
from idunno.runner.batching.comparison import TOLERANCE, TOLERANCE_FLOAT16, Baseline
from idunno.runner.batching.missing_values import missing_mask, with_missing_values
from idunno.runner.batching.rejections import is_oom
from idunno.runner.interface.model import CHUNK_BYTES, BatchRejected
from idunno.runner.interface.outputs import split_rows

CHECK_S: Final = 2.0
SOLO_SHARE: Final = 0.25
"""The share of CHECK_S for running rows alone. Up to three more runs of them follow."""
ROWS: Final = 8
RANDOM_SUFFIX: Final = ", apart from random fields"
LOAD_CRASHED: Final = f"{UNTRIED}: the first process that loaded the model died"
SORTED: Final = "the place of the output"
"""The prefix of `why` if rows interact, and reversing them leaves the outputs as they are."""
INCONCLUSIVE: Final = "the check was inconclusive"
"""The prefix of `why` if rows were compared without a verdict. The outputs' axes are then known."""
ATTEMPTS: Final = 6
"""Fixed-size batches to try with other neighbours. Integers are often equal by chance."""
LENGTHS: Final = (4, 32, 224, 1)
"""Dynamic axis lengths, tried until one works: short sequences, small images, typical images."""

Arrays: TypeAlias = Mapping[str, Array]
Run: TypeAlias = Callable[[Arrays, Arrays, int], list[Any]]
"""Calls the model with rows by input, shared values and the row count. Raises ModelFailed."""


class OutOfTime(Exception):
    """The time budget for synthetic rows is used up."""


def check(
    signature: Signature,
    run: Run,
    rows: Arrays,
    shared: Arrays,
    clock: Callable[[], float],
    outliers: Arrays | None = None,
    measured: Collection[str] = (),
    *,
    add_missing: bool,
) -> Signature:
    """As `_compare`. Code is checked on complete rows first, and then with missing values: if only
    those change outputs, the other rows may still run together.

    `add_missing`: also try missing values that the rows do not have. A model may hang on them, so
    do not use it while a request waits.
    """
    has_missing = missing_mask(rows)
    complete = np.flatnonzero(~has_missing).tolist()
    if signature.merged or len(complete) < 2:
        return _compare(signature, run, rows, shared, clock, outliers, measured)
    found = _compare(signature, run, take(rows, complete), shared, clock, outliers, measured)
    if found.batched is None and has_missing.any():
        return _compare(signature, run, rows, shared, clock, outliers, measured)
    # What seems random may be state, such as a running mean, which a NaN would corrupt permanently.
    add_missing = add_missing and not found.why.endswith(RANDOM_SUFFIX)
    if not found.batched or not (add_missing or has_missing.any()):
        return found
    with _guard_state(run, take(rows, complete[-1:]), shared) if add_missing else nullcontext():
        second = _compare(found, run, with_missing_values(rows) if add_missing else rows, shared, clock)
    return replace(found, missing_apart=second.batched is False)


@contextmanager
def _guard_state(run: Run, row: Arrays, shared: Arrays) -> Iterator[None]:
    """End the process if the row has other outputs afterwards: the model has kept a synthetic
    missing value. The next process gets none."""

    def outputs() -> list[Any]:
        try:
            return run(row, shared, 1)
        except ModelFailed:
            return []

    before = Baseline([outputs()])
    yield
    if before.differs_from([outputs()]):
        raise SystemExit("missing values in the batch-invariance check have changed the model's state")


def _compare(
    signature: Signature,
    run: Run,
    rows: Arrays,
    shared: Arrays,
    clock: Callable[[], float],
    outliers: Arrays | None = None,
    measured: Collection[str] = (),
) -> Signature:
    """The signature with the verdict on these rows.

    `rows`: two or more; `outliers`: rows with larger values; `measured`: the outputs whose batch
    axis is not declared. Raises ModelFailed if the model rejects each of the rows alone.
    """
    rows, alone = _run_alone(run, rows, shared, clock)
    count = len(alone)
    extra = [run(take(outliers, [0]), shared, 1)] if outliers else []
    backwards = take(rows, range(count)[::-1])
    if outliers:
        backwards = {name: np.concatenate([array, outliers[name]]) for name, array in backwards.items()}
    runs: list[tuple[list[Any], int]] = []
    failure = ""
    try:
        for batch in (rows, backwards):
            size = len(next(iter(batch.values())))
            runs.append((run(batch, shared, size), size))
    except ModelFailed as error:
        failure = str(error)
        if signature.whole and isinstance(error, BatchRejected) and error.outputs > 1:
            return interacting(signature, "the number of outputs")
    sizes = [*((results, 1) for results in (*alone, *extra)), *runs]
    specs = tuple(
        replace(
            spec,
            batch_axis=_find_axis(spec, [(results[i], size) for results, size in sizes], measure=spec.name in measured),
        )
        for i, spec in enumerate(signature.outputs)
    )
    signature = replace(signature, outputs=specs)
    if is_oom(failure):
        return _with_verdict(signature, None, f"{INCONCLUSIVE}: there was no memory for a batch")
    if failure and signature.whole and _succeeds(run, take(rows, [0] * (count + 1)), shared):
        return interacting(signature, "the success")  # the rows' values made it fail, not their number
    if failure:
        # Every user can read the verdict, and only `outliers` ensures that the rows are synthetic.
        return _with_verdict(signature, False, failure if outliers else FAILS_TOGETHER)
    baselines = [_baseline(spec, _solo_outputs(alone, i, spec)) for i, spec in enumerate(specs)]
    again: list[list[Any]] = []
    changed, keeps_order, ignores_order = "", True, False
    for i, (spec, baseline) in enumerate(zip(specs, baselines, strict=True)):
        forwards, reverse = (split_rows(results[i], spec, size)[:count] for results, size in runs)
        if not (baseline.differs_from(forwards) or baseline.differs_from(reverse[::-1])):
            continue
        if spec.batch_axis is None:
            return _with_verdict(signature, False, f"{spec.name} belongs to the whole batch, not to a row")
        again = again or [run(take(rows, [row]), shared, 1) for row in range(count)]
        baseline.ignore_random(_solo_outputs(again, i, spec))
        if baseline.differs_from(forwards) or baseline.differs_from(reverse[::-1]):
            changed = changed or spec.name
            in_batch = _baseline(spec, forwards)
            ignores_order = ignores_order or (in_batch.has_distinct_rows and not in_batch.differs_from(reverse))
            keeps_order = keeps_order and not any(map(baseline.is_reordered_in, (forwards, reverse[::-1])))
    if changed:
        changed = SORTED if keeps_order and ignores_order else changed
        return replace(interacting(signature, changed), whole=signature.whole and keeps_order)
    if all(baseline.is_all_random for baseline in baselines):
        return _with_verdict(signature, False, ALL_RANDOM)
    if again:
        signature = replace(signature, merged=False)
    if not any(baseline.has_distinct_rows for baseline in baselines):
        return _with_verdict(signature, None, f"{INCONCLUSIVE}: all outputs so far are equal")
    suffix = RANDOM_SUFFIX if again else ""
    return _with_verdict(signature, True, f"rows have the same outputs alone and together{suffix}")


def interacting(signature: Signature, what: str) -> Signature:
    return _with_verdict(signature, False, f"{what} {OF_A_ROW} {INTERACT}")


def _succeeds(run: Run, rows: Arrays, shared: Arrays) -> bool:
    try:
        run(rows, shared, len(next(iter(rows.values()))))
    except ModelFailed:
        return False
    return True


def take(rows: Arrays, indices: Sequence[int]) -> dict[str, Array]:
    return {name: array[list(indices)] for name, array in rows.items()}


def _run_alone(run: Run, rows: Arrays, shared: Arrays, clock: Callable[[], float]) -> tuple[Arrays, list[list[Any]]]:
    """The rows that the model takes alone, as many as there is time for, and their outputs. Raises
    ModelFailed if there is none."""
    deadline_s = clock() + SOLO_SHARE * CHECK_S
    found: dict[int, list[Any]] = {}
    failures: list[ModelFailed] = []
    for i in range(len(next(iter(rows.values())))):
        if i >= 2 and found and clock() >= deadline_s:
            break
        try:
            found[i] = run(take(rows, [i]), shared, 1)
        except ModelFailed as error:
            failures.append(error)
    if not found:
        raise failures[0]
    indices = list(found) * (2 if len(found) == 1 else 1)  # a duplicate reveals the outputs' axes
    return take(rows, indices), [found[i] for i in indices]


def _solo_outputs(alone: Sequence[list[Any]], i: int, spec: TensorSpec) -> list[Any]:
    """One output of runs with a single row."""
    return [split_rows(results[i], spec, 1)[0] for results in alone]


def _baseline(spec: TensorSpec, alone: Sequence[Any]) -> Baseline:
    return Baseline(alone, TOLERANCE_FLOAT16 if spec.type == "float16" else TOLERANCE)


def _with_verdict(signature: Signature, batched: bool | None, why: str) -> Signature:
    if batched is False:
        signature = replace(signature, merged=False)
    return replace(signature, batched=batched, why=why)


def _find_axis(spec: TensorSpec, results: Sequence[tuple[Any, int]], *, measure: bool) -> int | None:
    """The axis that has the number of rows in every run: the declared one, if it does."""
    dimensions = min(len(_shape(result)) for result, _ in results)
    axes = range(dimensions) if measure else (() if spec.batch_axis is None else (spec.batch_axis,))
    for axis in axes:
        if axis < dimensions and all(_shape(result)[axis] == size for result, size in results):
            return axis
    return None


def _shape(result: Any) -> tuple[int, ...]:
    return np.shape(result) if isinstance(result, np.ndarray) else (len(result),) if isinstance(result, list) else ()


# -- synthetic rows --------------------------------------------------------------------------------


def check_synthetic(signature: Signature, run: Run, measured: Collection[str], clock: Callable[[], float]) -> Signature:
    """The signature with the verdict on synthetic rows. Their failures are not raised."""
    if all(spec.batch_axis is None for spec in signature.inputs):
        return without_check(signature)
    deadline_s, failure, has_succeeded = clock() + CHECK_S, "", False

    def timed_run(rows: Arrays, shared: Arrays, count: int) -> list[Any]:
        nonlocal has_succeeded
        if clock() >= deadline_s:
            raise OutOfTime
        results = run(rows, shared, count)
        has_succeeded = True
        return results

    for generator in _generators(signature):
        try:
            timed_run(generator.rows(1), generator.shared(), 1)
            started_s = clock()  # the first run of a session takes longer
            timed_run(generator.rows(1), generator.shared(), 1)
            calls_left = (deadline_s - clock()) / max(clock() - started_s, 1e-6)
            return _check_with(signature, timed_run, generator, measured, clock, calls_left)
        except OutOfTime:
            if has_succeeded:
                return without_check(signature, "it is too slow to be checked while it is loaded")
            failure = failure or "they take too long"
            break
        except ModelFailed as error:
            failure = failure or str(error)
    return without_check(signature, f"{UNTRIED}: {failure}"[:300])


def after_crash(signature: Signature) -> Signature:
    """The signature of a load that skips synthetic rows, because they may have killed a process."""
    return with_overrides(signature, without_check(signature, LOAD_CRASHED))


def without_check(signature: Signature, why: str = "no synthetic rows were tried") -> Signature:
    """The signature if nothing was tried. A fixed batch size is trusted."""
    if all(spec.batch_axis is None for spec in signature.inputs):
        return _with_verdict(signature, False, "the inputs have no batch axis: a call takes one row")
    if signature.batch:
        unchecked = replace(signature, merged=signature.merged and signature.batch == 1)
        return _with_verdict(unchecked, True, f"a call takes exactly {signature.batch}")
    return _with_verdict(signature, None, why)


def with_overrides(declared: Signature, checked: Signature) -> Signature:
    """`checked`, unless model.toml or the library decided in `declared` whether rows are batched.
    Raises InvalidArgument if model.toml contradicts the model."""
    if declared.batched is None:
        return checked
    if declared.batched and (lost := [spec.name for spec in checked.outputs if spec.batch_axis is None]):
        raise InvalidArgument(
            f"model.toml: batch is true, but {', '.join(lost)} has no batch axis: specify it (batch_axis), or "
            "omit batch"
        )
    is_untried = checked.why.startswith(UNTRIED) and "batch" not in declared.sources  # the deployer is warned
    why = checked.why if is_untried else declared.why
    return replace(checked, batched=declared.batched, merged=declared.merged, whole=declared.whole, why=why)


def _check_with(
    signature: Signature,
    run: Run,
    generator: _Generator,
    measured: Collection[str],
    clock: Callable[[], float],
    calls_left: float,
) -> Signature:
    """`calls_left`: how many single-row calls fit in the remaining time."""
    if signature.batch:
        return _check_fixed(signature, run, generator, measured)
    size = sum(array.nbytes for array in generator.rows(1).values())
    for count, has_outliers, cost in ((ROWS, True, 5), (ROWS // 2, True, 5), (2, True, 5), (2, False, 3)):
        if count * cost < calls_left and 2 * count * size <= CHUNK_BYTES:
            rows, shared = generator.rows(count), generator.shared()
            outliers = generator.rows(count, scale=100) if has_outliers else None
            return check(signature, run, rows, shared, clock, outliers, measured, add_missing=signature.batched is None)
    return _with_verdict(signature, None, "a batch is too large to be tried")


def _check_fixed(signature: Signature, run: Run, generator: _Generator, measured: Collection[str]) -> Signature:
    """The batch size is fixed, so no row can be run alone."""
    specs = signature.outputs
    if measured:
        size = signature.batch
        runs = [run(generator.rows(size, scale), generator.shared(), size) for scale in (0, 1, 100)]
        specs = tuple(
            replace(spec, batch_axis=_find_axis(spec, [(one[i], size) for one in runs], measure=spec.name in measured))
            for i, spec in enumerate(specs)
        )
    signature = replace(signature, outputs=specs)
    return _check_shifted(signature, run, generator) if signature.batch > 1 else without_check(signature)


def _check_shifted(signature: Signature, run: Run, generator: _Generator) -> Signature:
    """The signature with the verdict on whether other neighbours or positions change a row."""
    count, shared = signature.batch, generator.shared()
    attempts = ATTEMPTS if generator.size * count * ATTEMPTS <= CHUNK_BYTES else 2
    rows, others = generator.rows(count), generator.rows(count * attempts, scale=100)
    first = run(rows, shared, count)
    for attempt in range(attempts):
        kept = range(attempt % 2, count, 2)  # the others are replaced, and all shift by one position
        mixed = {name: array[attempt * count : (attempt + 1) * count].copy() for name, array in others.items()}
        for name, array in mixed.items():
            array[kept] = rows[name][kept]
        moved = run({name: np.roll(array, 1, axis=0) for name, array in mixed.items()}, shared, count)
        for i, spec in enumerate(signature.outputs):
            before, after = split_rows(first[i], spec, count), split_rows(moved[i], spec, count)
            baseline = _baseline(spec, [before[index] for index in kept])
            outputs = [after[(index + 1) % count] for index in kept]
            if not baseline.differs_from(outputs):
                continue
            again = split_rows(run(rows, shared, count)[i], spec, count)
            baseline.ignore_random([again[index] for index in kept])
            if baseline.differs_from(outputs):
                why = f"{spec.name} of a row changes with the other rows of a batch, or with its position"
                return _with_verdict(signature, False, why)
            signature = replace(signature, merged=False)
    return _with_verdict(signature, True, f"a call takes exactly {count}")


@dataclass(frozen=True, slots=True)
class _Generator:
    """Generates deterministic synthetic rows."""

    signature: Signature
    length: int  # of dynamic axes
    digits: bool  # strings are numbers

    @property
    def size(self) -> int:
        """The bytes of one row."""
        return sum(math.prod(self._lengths(spec)) * type_of(spec).itemsize for spec in self.signature.inputs)

    def rows(self, count: int, scale: float = 1) -> dict[str, Array]:
        """`count` rows. The first of several is all zeros: a detector finds nothing there."""
        rng = np.random.default_rng(0)
        rows = {}
        for spec in self.signature.inputs:
            if spec.batch_axis is not None:
                rows[spec.name] = self._values(spec, (count, *self._lengths(spec)), rng, scale)
                if spec.type != TEXT and count > 1 and scale == 1:
                    rows[spec.name][0] = 0
        return rows

    def shared(self) -> dict[str, Array]:
        """The values of inputs without a batch axis."""
        specs = [spec for spec in self.signature.inputs if spec.batch_axis is None]
        return {
            spec.name: np.full(self._lengths(spec), "1" if spec.type == TEXT else 1, type_of(spec)) for spec in specs
        }

    def _lengths(self, spec: TensorSpec) -> tuple[int, ...]:
        lengths = [self.length if length is None else length for length in spec.row_shape]
        rule = self.signature.image
        if spec.meaning == IMAGE and rule is not None and rule.layout in ("CHW", "HWC"):
            channel = -3 if rule.layout == "CHW" else -1
            if spec.row_shape[channel] is None:
                lengths[channel] = 3
        return tuple(lengths)

    def _values(self, spec: TensorSpec, shape: tuple[int, ...], rng: np.random.Generator, scale: float) -> Array:
        dtype = type_of(spec)
        if dtype.kind == "O":
            numbers = rng.integers(0, 99, shape)
            texts = numbers.astype(str) if self.digits else np.char.add("w", numbers.astype(str))
            if scale > 1 and not self.digits:  # shorter strings may be padded to these
                texts = np.char.add(texts, " and more" * 8)
            return texts.astype(object)
        if dtype.kind == "f":
            return (scale * rng.normal(size=shape)).astype(dtype)
        return rng.integers(0, 256 if spec.meaning == IMAGE and spec.type == "uint8" else 2, shape).astype(dtype)


def _generators(signature: Signature) -> Iterator[_Generator]:
    """Generators to try, until the model accepts the rows of one."""
    specs = signature.inputs
    for digits in (False, True) if any(spec.type == TEXT for spec in specs) else (False,):
        for length in LENGTHS if any(None in spec.row_shape for spec in specs) else LENGTHS[:1]:
            generator = _Generator(signature, length, digits)
            if length == LENGTHS[0] or generator.size <= CHUNK_BYTES:  # with four dynamic axes 224 would be 10 GB
                yield generator

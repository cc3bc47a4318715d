"""The batch-invariance check on synthetic rows, when a version is loaded for the first time.

It never fails a deployment, and never interrupts a model: it starts no call after CHECK_S. If the
rows cannot be run, or all have the same outputs, real rows decide later (batched_model.py).
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.inputs.common.rows import Array
from idunno.inputs.common.values import type_of
from idunno.inputs.images.preprocessing import default_rule
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import BatchPolicy, Mode, Reason
from idunno.models.signature import IMAGE, TEXT, Signature, TensorSpec
from idunno.runner.batching.invariance import Check, baseline_of, inner_rounding
from idunno.runner.interface.model import CHUNK_BYTES, BatchRejected
from idunno.runner.interface.outputs import split_rows

CHECK_S: Final = 2.0
ROWS: Final = 8
ATTEMPTS: Final = 6
"""Fixed-size batches to try with other neighbours. Integers are often equal by chance."""
LENGTHS: Final = (4, 32, 224, 1)
"""Dynamic axis lengths, tried until one works: short sequences, small images, typical images."""
FAILURE_CHARACTERS_MAX: Final = 269


class OutOfTime(Exception):
    """The time budget for synthetic rows is used up."""


def check_synthetic(signature: Signature, check: Check) -> BatchPolicy:
    """The verdict on synthetic rows. Their failures are not raised."""
    if all(spec.batch_axis is None for spec in signature.inputs):
        return without_check(signature)
    clock, reason, failure, has_succeeded = check.clock, Reason.UNTRIED, "", False
    deadline_s = clock() + CHECK_S

    def run(rows: Group) -> list[Any]:
        nonlocal has_succeeded
        if clock() >= deadline_s:
            raise OutOfTime
        outputs = check.run(rows)
        has_succeeded = True
        return outputs

    for generator in _generators(signature):
        try:
            run(generator.rows(1))
            started_s = clock()  # the first run of a session takes longer
            run(generator.rows(1))
            calls_left = (deadline_s - clock()) / max(clock() - started_s, 1e-6)
            return _check_with(signature.batching, dataclasses.replace(check, run=run), generator, calls_left)
        except OutOfTime:
            if has_succeeded:
                return without_check(signature, Reason.OTHER, "it is too slow to be checked while it is loaded")
            failure = failure or "they take too long"
            break
        except ModelFailed as error:
            if not failure:
                failure = str(error)
                if type(error) is BatchRejected:
                    reason, failure = Reason.REJECTED, f"{error.count}: {error.reason}"
    return without_check(signature, reason, failure[:FAILURE_CHARACTERS_MAX])


def sample_rows(signature: Signature) -> Iterator[Group]:
    """Rows for one call, in several forms, of which the model may accept one."""
    policy = signature.batching
    for generator in _generators(signature):  # at scale 1 a row is all zeros, whose scores may tie
        yield generator.rows(policy.size or (2 if policy.is_batched else 1), scale=0.5)


def first_rows(signature: Signature) -> Iterator[Group]:
    """The rows with which `check_synthetic` begins, in each of their forms."""
    return (generator.rows(signature.batching.size or 1) for generator in _generators(signature))


def without_check(
    signature: Signature, reason: Reason = Reason.OTHER, detail: str = "no synthetic rows were tried"
) -> BatchPolicy:
    """The policy if nothing was tried. A fixed batch size is trusted."""
    policy = signature.batching
    if all(spec.batch_axis is None for spec in signature.inputs):
        return policy.decide(Mode.ALONE, Reason.OTHER, "the inputs have no batch axis: a call takes one row")
    if policy.size:
        return _fixed(replace(policy, merged=policy.merged and policy.size == 1))
    return policy.decide(Mode.UNDECIDED, reason, detail)


def after_crash(signature: Signature) -> Signature:
    """The signature of a load that skips synthetic rows, because they may have killed a process."""
    return with_verdict(signature, without_check(signature, Reason.LOAD_CRASHED, ""))


def with_verdict(declared: Signature, checked: BatchPolicy) -> Signature:
    """What model.toml or the library has decided in `declared` stays. Raises InvalidArgument if
    model.toml contradicts the model."""
    policy = declared.batching
    if not policy.is_decided:
        return declared.with_batching(checked)
    lost = [spec.name for spec, axis in zip(declared.outputs, checked.axes, strict=True) if axis is None]
    if policy.is_batched and lost:
        raise InvalidArgument(
            f"model.toml: batch is true, but {', '.join(lost)} has no batch axis: specify it (batch_axis), or "
            "omit batch"
        )
    if checked.is_untried and not policy.is_specified:  # the deployer is warned
        policy = replace(policy, reason=checked.reason, detail=checked.detail)
    return declared.with_batching(replace(policy, axes=checked.axes))


def _fixed(policy: BatchPolicy) -> BatchPolicy:
    return policy.decide(Mode.TOGETHER, Reason.OTHER, f"a call takes exactly {policy.size}")


def _check_with(policy: BatchPolicy, check: Check, generator: _Generator, calls_left: float) -> BatchPolicy:
    """`calls_left`: how many single-row calls fit in the remaining time."""
    if size := policy.size:  # no row can be run alone
        if check.unknown_axes:
            policy = check.with_axes(policy, [(check.run(generator.rows(size, scale)), size) for scale in (0, 1, 100)])
        return _check_shifted(policy, check, generator) if size > 1 else _fixed(policy)
    row_bytes = sum(array.nbytes for array in generator.rows(1).rows.values())
    for count, has_outliers, cost in ((ROWS, True, 5), (ROWS // 2, True, 5), (2, True, 5), (2, False, 3)):
        if count * cost < calls_left and 2 * count * row_bytes <= CHUNK_BYTES:
            outliers = generator.rows(count, scale=100) if has_outliers else None
            return check.verdict(policy, generator.rows(count), outliers, add_missing=not policy.is_decided)
    return policy.decide(Mode.UNDECIDED, Reason.OTHER, "a batch is too large to be tried")


def _check_shifted(policy: BatchPolicy, check: Check, generator: _Generator) -> BatchPolicy:
    """The verdict on whether other neighbours or positions change a row of a fixed batch."""
    count = policy.size
    attempts = ATTEMPTS if generator.size * count * ATTEMPTS <= CHUNK_BYTES else 2
    rows, others = generator.rows(count), generator.rows(count * attempts, scale=100)
    first = check.run(rows)
    for attempt in range(attempts):
        kept = range(attempt % 2, count, 2)  # the others are replaced, and all shift by one position
        mixed = others.take(range(attempt * count, (attempt + 1) * count))
        for name, array in mixed.rows.items():
            array[kept] = rows.rows[name][kept]
        moved = check.run(mixed.take([-1, *range(count - 1)]))
        for i, (spec, axis) in enumerate(zip(check.outputs, policy.axes, strict=True)):
            before, after = (split_rows(outputs[i], spec.name, axis, count) for outputs in (first, moved))
            baseline = baseline_of(spec, [before[index] for index in kept], inner_rounding(policy))
            shifted = [after[(index + 1) % count] for index in kept]
            if not baseline.differs_from(shifted):
                continue
            again = split_rows(check.run(rows)[i], spec.name, axis, count)
            baseline.ignore_random([again[index] for index in kept])
            if baseline.differs_from(shifted):
                why = f"{spec.name} of a row changes with the other rows of a batch, or with its position"
                return policy.decide(Mode.ALONE, Reason.OTHER, why)
            policy = replace(policy, merged=False)
    return _fixed(policy)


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

    def rows(self, count: int, scale: float = 1) -> Group:
        """`count` rows. The first of several is all zeros: a detector finds nothing there."""
        rng = np.random.default_rng(0)
        rows, shared = {}, {}
        for spec in self.signature.inputs:
            if spec.batch_axis is None:
                shared[spec.name] = np.full(self._lengths(spec), "1" if spec.type == TEXT else 1, type_of(spec))
                continue
            rows[spec.name] = self._values(spec, (count, *self._lengths(spec)), rng, scale)
            if spec.type != TEXT and count > 1 and scale == 1:
                rows[spec.name][0] = 0
        return Group(range(count), rows, shared)

    def _lengths(self, spec: TensorSpec) -> tuple[int, ...]:
        lengths = [self.length if length is None else length for length in spec.row_shape]
        rule = self.signature.image or default_rule(spec)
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

"""Divides rows into calls of any Model, as the context's policy says.

While the policy is undecided, rows run one at a time. As soon as two have different outputs, the
batch-invariance check decides. Equal outputs would show nothing.

Code that takes a table gets a request unsplit, so that its response matches the model's own
library, and does not depend on what earlier rows have shown. The only exception is a model that
returns its outputs in another order.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import RowsInteract
from idunno.formats.comparison import Baseline
from idunno.formats.typed_cells import to_json
from idunno.inputs.common.rows import CHECK_ROWS, sample_indices
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import BatchPolicy, Mode, Reason
from idunno.models.openai import Call, Steps
from idunno.models.signature import Signature, declares_tensors
from idunno.runner.batching import missing_values, one_call, rejections
from idunno.runner.batching.invariance import Check
from idunno.runner.batching.joining import Part, join
from idunno.runner.interface.model import BatchRejected, CallContext, Model, Resized, Results, Unit
from idunno.runner.interface.outputs import json_row

INCONCLUSIVE_MAX: Final = 3
"""After this many checks without a verdict, a process stays at one row a call."""
SLOW_S: Final = 3.0
"""A model that takes longer for one call is not checked: a check costs at least six rows."""
UNDECIDED_ROWS_MAX: Final = 64
"""The limit of rows in one chunk of code while batching, and so their cost, is undecided."""


class BatchedModel(Model):
    """A model with the signature of its version. Another signature makes another BatchedModel."""

    def __init__(self, model: Model, stored: Signature) -> None:
        self.inner, self.truncation = model, model.truncation
        self.signature = model.adopt(stored)
        self.policy = self.signature.batching
        self._rows_max = model.rows_max(self.signature)
        self._checks_left = INCONCLUSIVE_MAX

    def context(self, **fields: Any) -> CallContext:
        """With the version's signature and policy."""
        return CallContext(self.signature, self.policy, **fields)

    def chunk_rows(self, policy: BatchPolicy) -> int:
        """The most rows to pass to `run` at once."""
        is_limited = not policy.is_decided and not declares_tensors(self.signature.kind)
        return min(self._rows_max, UNDECIDED_ROWS_MAX) if is_limited else self._rows_max

    def open(self, call: Call, context: CallContext) -> Steps:
        return self.inner.open(call, context)

    def note(self, groups: Iterable[Group], context: CallContext) -> str:
        return self.inner.note(groups, context)

    def free_memory(self) -> None:
        self.inner.free_memory()

    def run(self, rows: Group, context: CallContext) -> Results:
        """Raises BatchRejected if no single row is to blame, Resized, Expired, and
        RowsInteract if a chunk shows that its job should not have been split."""
        if context.unit is Unit.ONE_CALL or (context.policy.whole and context.unit is Unit.REQUEST):
            try:
                results = self._run_unsplit(rows, context)
            except BatchRejected as error:
                if context.unit is Unit.ONE_CALL:
                    raise
                blamed = rejections.blame(self.inner, rows, error, context)
                if blamed is None:
                    raise
                if not context.row_errors:
                    return blamed
                results = blamed
        else:
            results = self._run_split(rows, context)
        if context.observer is not None:
            context.observer(context.with_policy(results.policy), rows, partial(_named_outputs, context, results))
        if context.contributions and len(results.errors) < rows.count:  # after the observers, which want none
            good = (
                rows.take([row for row in range(rows.count) if row not in results.errors]) if results.errors else rows
            )
            return replace(results, columns=one_call.with_contributions(self.inner, good, context, results.columns))
        return results

    def check(self, rows: Group, context: CallContext, *, add_missing: bool = False) -> BatchPolicy:
        """The policy after the batch-invariance check on these rows, if it has no verdict yet.
        `add_missing`: also check copies with missing values."""
        policy, specs = context.policy, context.signature.outputs
        if policy.is_decided:
            return policy

        def run(some: Group) -> list[Any]:
            return one_call.in_signature_order(one_call.call_raw(self.inner, some, context), specs, some.count)

        check = Check(specs, run, time.perf_counter, self.inner.unknown_axes)
        add_missing = add_missing and policy.reason is not Reason.LOAD_CRASHED
        try:
            return check.verdict(policy, rows.take(range(min(rows.count, CHECK_ROWS))), add_missing=add_missing)
        except BatchRejected as error:  # it rejects each row alone, which decides nothing unless it forecasts
            return policy.interacting("the number of outputs") if policy.whole and error.outputs > 1 else policy

    # -- all rows in one call ----------------------------------------------------------------------

    def _run_unsplit(self, rows: Group, context: CallContext) -> Results:
        """A request's rows run one by one after all, if the model cannot take so many, or turns
        out to reorder its outputs."""
        policy, began_s = context.policy, time.perf_counter()
        try:
            columns = one_call.call(self.inner, rows, context)
        except BatchRejected as error:
            self._check_resized(rows, context, error)
            is_final = context.unit is Unit.ONE_CALL or rows.count == 1 or policy.rows_interact
            if is_final or rejections.is_oom(error.reason) or self._takes_copies(rows, context) is not False:
                raise
            policy = replace(policy.decide(Mode.ALONE, Reason.FAILS_TOGETHER), whole=False)
            return self._run_split(rows, context.with_policy(policy))
        is_quick = time.perf_counter() - began_s < SLOW_S
        if context.unit is Unit.REQUEST and rows.count > 1 and self._may_check(policy) and is_quick:
            policy = self._check_if_distinct(
                rows, context, {i: json_row(columns, i) for i in sample_indices(rows.count)}
            )
            if not policy.whole:
                return self._run_split(rows, context.with_policy(policy))
        return Results(columns, {}, policy)

    def _takes_copies(self, rows: Group, context: CallContext) -> bool | None:
        """Whether the model takes as many copies of the first row. If so, the values of a batch
        made it fail, and not its size. None: it rejects the row alone."""
        for size in (1, rows.count):
            try:
                one_call.call_raw(self.inner, rows.take([0] * size), context)
            except BatchRejected:
                return None if size == 1 else False
        return True

    def _check_resized(self, rows: Group, context: CallContext, error: BatchRejected) -> None:
        """Raises Resized if the model is meant to return another number of outputs than it gets
        rows: it forecasts or aggregates. Dropping some rows is not: nobody could tell which. Nor is
        a single output: such code may just read its first row."""
        if error.columns is None:
            return

        def outputs(copies: int) -> int:
            try:
                one_call.call_raw(self.inner, rows.take([0] * copies), context)
            except BatchRejected as rejected:
                return rejected.outputs
            return copies

        is_meant = context.policy.is_specified or error.outputs > rows.count
        if is_meant or (error.outputs > 1 and (outputs(1) > 1 or outputs(2) == 1)):
            if context.observer is not None:  # no output belongs to a row
                context.observer(context, rows, lambda row: {"number of outputs": float(error.outputs)})
            raise Resized(error.columns, rows.count)

    # -- as few calls as the policy allows ---------------------------------------------------------

    def _run_split(self, rows: Group, context: CallContext) -> Results:
        before = context.policy
        if before.mode is Mode.TOGETHER and not before.size:  # the usual case
            return self._run_batch(rows, context)
        parts: list[Part] = []
        if not before.is_decided:
            parts, context = self._run_until_checked(rows, context)
        policy, done = context.policy, len(parts)
        # A check may just have shown that these rows, perhaps of several requests, are not
        # independent.
        is_batched = policy.is_batched and policy.merged == before.merged
        if is_batched and policy.mode is Mode.MISSING_ALONE:
            spans = missing_values.call_ranges(rows.rows, done)
        else:
            step = (policy.size or rows.count) if is_batched else 1
            spans = [(first, min(first + step, rows.count)) for first in range(done, rows.count, step)]
        parts += [(range(*span), self._run_batch(rows.slice(*span), context)) for span in spans]
        return replace(parts[0][1], policy=policy) if len(parts) == 1 else join(parts, policy)

    def _run_batch(self, rows: Group, context: CallContext) -> Results:
        """One call, and more if the model rejects it."""
        try:
            return Results(one_call.call(self.inner, rows, context), {}, context.policy)
        except BatchRejected as error:
            if (results := rejections.isolate(self.inner, rows, error, context)) is None:
                raise
            may_interact = context.policy.whole and context.unit is Unit.CHUNK and not rejections.is_oom(error.reason)
        if may_interact and not results.errors and self._takes_copies(rows, context):
            raise RowsInteract
        return replace(results, policy=context.policy)

    def _run_until_checked(self, rows: Group, context: CallContext) -> tuple[list[Part], CallContext]:
        """Run the first rows, each alone, until a check has a verdict."""
        if self.inner.unknown_axes and context.policy.reason is not Reason.INCONCLUSIVE:
            context = context.with_policy(self.check(rows, context))  # no output can be read without its axis
        parts: list[Part] = []
        first: dict[int, object] = {}  # the first row that the model took
        while len(parts) < rows.count and self._may_check(context.policy):
            i, began_s = len(parts), time.perf_counter()
            results = self._run_batch(rows.slice(i, i + 1), context)
            parts.append(([i], results))
            found = {} if results.errors else {i: json_row(results.columns, 0)}
            if first and time.perf_counter() - began_s < SLOW_S:
                context = context.with_policy(self._check_if_distinct(rows, context, first | found))
            first = first or found
        return parts, context

    def _may_check(self, policy: BatchPolicy) -> bool:
        return not policy.is_decided and self._checks_left > 0

    def _check_if_distinct(self, rows: Group, context: CallContext, outputs: Mapping[int, object]) -> BatchPolicy:
        """Run the check if two of these rows have different outputs, with those two first."""
        first, *others = outputs
        other = next((i for i in others if _differ(outputs[first], outputs[i])), None)
        if other is None:
            return context.policy
        self._checks_left -= 1  # also if the request times out meanwhile
        policy = self.check(rows.take(list(dict.fromkeys([first, other, *sample_indices(rows.count)]))), context)
        self._checks_left += policy.is_decided
        return policy


def _differ(one: object, other: object) -> bool:
    with suppress(ValueError):  # arrays have no truth value
        if one == other:  # the usual case, in a hundredth of the time
            return False
    return Baseline([[one], [other]]).has_distinct_rows


def _named_outputs(context: CallContext, results: Results, row: int) -> Mapping[str, Any]:
    if row in results.errors:
        return {}
    columns, names = results.columns, [spec.name for spec in context.signature.outputs] or ["output"]
    row -= bisect_left(sorted(results.errors), row)
    if list(columns) == (names if len(names) > 1 else [""]):  # large arrays need not become lists
        found = {name: column[row] for name, column in zip(names, columns.values(), strict=True)}
        return to_json(found) if context.typed else found
    output = json_row(columns, row)
    return output if len(names) > 1 and isinstance(output, dict) else {names[0]: output}

"""Divides rows into calls of any Model, as the context's policy says.

While the policy is undecided, rows run one at a time. As soon as two have different outputs, the
batch-invariance check decides. Equal outputs would show nothing, unless a batch has others.

Code that takes a DataFrame gets all rows in one call, so that its outputs are those that its owner
gets. For it, the check only looks for outputs that no longer belong to their rows.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import ModelFailed, RowsInteract
from idunno.formats.comparison import Baseline
from idunno.formats.typed_cells import to_json
from idunno.inputs.common.rows import CHECK_ROWS, sample_indices
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import BatchPolicy, Mode, Reason
from idunno.models.openai import Call, Steps
from idunno.models.plans import Verdict
from idunno.models.signature import Signature, declares_tensors
from idunno.runner.batching import missing_values, one_call, rejections
from idunno.runner.batching.invariance import Check
from idunno.runner.batching.joining import Part, join
from idunno.runner.interface.model import BatchRejected, CallContext, Model, Resized, Results, Unit
from idunno.runner.interface.outputs import Columns, json_row

INCONCLUSIVE_MAX: Final = 3
"""After this many checks without a verdict, a process stays at one row a call."""
SLOW_S: Final = 3.0
"""A model that takes longer for one call is not checked: a check costs at least six rows."""
PASSES_NEEDED: Final = 8
"""After this many requests pass the batch-invariance check, later requests skip it. A slow request
counts once for each second."""
UNDECIDED_ROWS_MAX: Final = 64
"""The limit of rows in one chunk of code while batching, and so their cost, is undecided."""


class BatchedModel(Model):
    """A model with the signature of its version. Another signature makes another BatchedModel."""

    def __init__(self, model: Model, stored: Signature) -> None:
        self.inner, self.truncation = model, model.truncation
        self.signature = model.adopt(stored)
        self.policy = self.signature.batching
        self._rows_max = model.rows_max(self.signature)
        self._checks_left, self._orders_passed = INCONCLUSIVE_MAX, 0.0

    def context(self, **fields: Any) -> CallContext:
        """With the version's signature and policy."""
        return CallContext(self.signature, self.policy, **fields)

    def policy_for(self, verdict: Verdict | None) -> BatchPolicy:
        return self.policy if verdict is None else verdict.applied_to(self.policy)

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
        RowsInteract if the rows show that they should not have been split."""
        if context.unit is Unit.ONE_CALL or (context.policy.whole and context.unit is Unit.REQUEST):
            try:
                results = self._run_unsplit(rows, context)
            except BatchRejected as error:
                if context.unit is Unit.REQUEST and (blamed := rejections.blame(self.inner, rows, error, context)):
                    return blamed
                raise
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

        check = Check(specs, run, time.perf_counter, self.inner.unknown_axes, self.inner.is_table_code)
        add_missing = add_missing and policy.reason is not Reason.LOAD_CRASHED
        try:
            return check.verdict(policy, rows.take(range(min(rows.count, CHECK_ROWS))), add_missing=add_missing)
        except BatchRejected:  # it rejects each row alone, which decides nothing
            return policy

    # -- all rows in one call ----------------------------------------------------------------------

    def _run_unsplit(self, rows: Group, context: CallContext) -> Results:
        """The policy of the results has the reason SORTS if the model seems to sort."""
        policy, began_s = context.policy, time.perf_counter()
        try:
            columns = one_call.call(self.inner, rows, context)
        except BatchRejected as error:
            self._check_resized(rows, context, error)
            if self._takes_only_one(rows, context):
                advice = "to give it one row at a time, set batch = false in model.toml"
                raise BatchRejected(rows.count, f"{error.reason}; {advice}").due_to(error) from error
            raise
        is_due = context.unit is Unit.ONE_CALL or (
            self._orders_passed < PASSES_NEEDED and time.perf_counter() - began_s < SLOW_S
        )
        if is_due and rows.count > 1 and not policy.is_specified and policy.reason is not Reason.UNCHECKED:
            policy = self._check_order(rows, columns, context)
        return Results(columns, {}, policy)

    def _takes_only_one(self, rows: Group, context: CallContext) -> bool:
        """Whether the model succeeds on the first row, but not on two copies of it."""
        if rows.count == 1 or context.policy.is_specified or context.policy.reason is Reason.UNCHECKED:
            return False
        return self._outputs_of_copies(rows, context, 1) == 1 and self._outputs_of_copies(rows, context, 2) < 2

    def _check_order(self, rows: Group, columns: Columns, context: CallContext) -> BatchPolicy:
        """Raises ModelFailed if the outputs are those of the rows, but in another order."""
        policy, began_s = context.policy, time.perf_counter()
        outputs = {i: json_row(columns, i) for i in sample_indices(rows.count)}
        if (some := _distinct_first(rows, outputs)) is None:
            return policy
        found = self.check(some, context.with_policy(replace(policy, mode=Mode.UNDECIDED)))
        if found.reason is Reason.REORDERS and self._outputs_of_copies(rows, context, 2) == 1:
            found = policy.decide(Mode.ALONE, Reason.SORTS)  # it aggregates by a key that these rows do not share
        if found.reason is Reason.REORDERS:
            raise ModelFailed(
                "the model returns its outputs in another order than their rows: keep the index in its code, or set "
                'batch = false in model.toml to run each row by itself, or batch = "request" to take them as they come'
            )
        if found.reason is not Reason.INCONCLUSIVE:
            self._orders_passed += max(1.0, time.perf_counter() - began_s)
        return found if found.reason is Reason.SORTS and context.unit is Unit.ONE_CALL else policy

    def _check_resized(self, rows: Group, context: CallContext, error: BatchRejected) -> None:
        """Raises Resized if the model is meant to return another number of outputs than it gets
        rows: it forecasts or aggregates. Dropping some rows is not: nobody could tell which. Nor is
        a single output: such code may just read its first row."""
        if error.columns is None:
            return
        outputs = partial(self._outputs_of_copies, rows, context)
        is_meant = context.policy.is_specified or error.outputs > rows.count
        if is_meant or (error.outputs > 1 and (outputs(1) > 1 or outputs(2) == 1)):
            if context.observer is not None:  # no output belongs to a row
                context.observer(context, rows, lambda row: {"number of outputs": float(error.outputs)})
            raise Resized(error.columns, rows.count)

    def _outputs_of_copies(self, rows: Group, context: CallContext, copies: int) -> int:
        """How many outputs the model returns for so many copies of the first row."""
        try:
            one_call.call_raw(self.inner, rows.take([0] * copies), context)
        except BatchRejected as rejected:
            return rejected.outputs
        return copies

    # -- as few calls as the policy allows ---------------------------------------------------------

    def _run_split(self, rows: Group, context: CallContext) -> Results:
        before = context.policy
        if before.mode is Mode.TOGETHER and not before.size:  # the usual case
            return self._run_batch(rows, context)
        parts: list[Part] = []
        if not before.is_decided:
            parts, context = self._run_until_checked(rows, context)
        policy, done = context.policy, len(parts)
        if policy.whole and not before.whole:  # these may be only some of their caller's rows
            raise RowsInteract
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
            # Alone, every row of `x - mean(x)` gives 0. Only a batch shows that they differ.
            may_hide = self.inner.is_table_code and context.unit is Unit.REQUEST and i + 1 == rows.count > 1
            if may_hide and first and self._may_check(context.policy) and time.perf_counter() - began_s < SLOW_S:
                with suppress(BatchRejected):
                    sample = sample_indices(rows.count)
                    columns = one_call.call(self.inner, rows.take(sample), context)
                    together = {row: json_row(columns, at) for at, row in enumerate(sample) if row not in first}
                    context = context.with_policy(self._check_if_distinct(rows, context, first | together))
        return parts, context

    def _may_check(self, policy: BatchPolicy) -> bool:
        return not policy.is_decided and self._checks_left > 0

    def _check_if_distinct(self, rows: Group, context: CallContext, outputs: Mapping[int, object]) -> BatchPolicy:
        """Run the check if two of these rows have different outputs."""
        if (some := _distinct_first(rows, outputs)) is None:
            return context.policy
        self._checks_left -= 1  # also if the request times out meanwhile
        policy = self.check(some, context)
        self._checks_left += policy.is_decided
        return policy


def _distinct_first(rows: Group, outputs: Mapping[int, object]) -> Group | None:
    """A sample of the rows, with two first whose outputs differ. None: all are equal."""
    first, *others = outputs
    other = next((i for i in others if _differ(outputs[first], outputs[i])), None)
    return None if other is None else rows.take(list(dict.fromkeys([first, other, *sample_indices(rows.count)])))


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

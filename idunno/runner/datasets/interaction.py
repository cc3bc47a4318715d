"""Whether the rows of a dataset may be split, and how a split is divided into calls."""

from __future__ import annotations

import os

from idunno.base.errors import RowsInteract
from idunno.jobs.datasets.pieces import GROUPED
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models import plans
from idunno.models.batching import BatchPolicy, Reason
from idunno.models.kinds import kind
from idunno.models.plans import Plan, Verdict
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.datasets.reading import SplitReader
from idunno.runner.jobs.sources import row_width


def needs_one_call(model: BatchedModel, policy: BatchPolicy) -> bool:
    """A graph whose rows interact, as by dynamic quantization, runs each alone."""
    return policy.whole or (policy.reason is Reason.INTERACT and kind(model.signature.kind).runs_code)


def plan_of(model: BatchedModel, policy: BatchPolicy, spec: DatasetSpec, reader: SplitReader, path: str) -> Plan:
    """`path`: of the reader's copy. Raises InvalidArgument, and RowsInteract if the rows may not be
    split."""
    is_whole = needs_one_call(model, policy)
    if is_whole and not spec.per_file:
        raise RowsInteract
    plan = Plan(Verdict.of(policy), one_call=is_whole and reader.piece.kind not in GROUPED, schema=reader.schema)
    rows = reader.count()
    if plan.one_call:
        plans.check_one_call(rows, plans.one_call_rows(rows, row_width(plan, model.signature), os.path.getsize(path)))
    return plan

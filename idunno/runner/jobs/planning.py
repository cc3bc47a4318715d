"""Plans a job in the model's process: counts its rows, and decides how they are batched."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.text import NOTE_CHARACTERS_MAX, one_line
from idunno.inputs.common.rows import CELLS_AT_ONCE, HEAD_ROWS, Budget, Chunk, Reader
from idunno.inputs.formats import has_index
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.ipc.control import EDGE_BYTES, Count, RowCount, Survey, Surveyed
from idunno.models import options, parameters, plans
from idunno.models.hosted.web import NO_ROUTE, WEB
from idunno.models.kinds.interface import Truncation
from idunno.models.openai import GENERATING
from idunno.models.plans import Plan
from idunno.models.signature import rules_of, takes_files, takes_frame
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface import stepwise
from idunno.runner.interface.model import CallContext, handler_of
from idunno.runner.jobs import api_lines, verdicts
from idunno.runner.jobs.field_notes import unfilled_fields
from idunno.runner.jobs.sources import InThread, Sources, read_chunks, row_width

COUNT_S: Final = 3.0
"""How long the start of a job may wait for its truncated rows to be counted."""
COUNT_ROWS: Final = 128
"""Requests are served after this many. Very long ones take a second."""


def survey(model: BatchedModel, request: Survey, sources: Sources, in_thread: InThread) -> Surveyed:
    """The bytes that `plan_job` will read. A file with an index of its rows need not be there as a
    whole, unless its cells decide the types of a DataFrame, or truncated rows are counted."""
    signature, chosen = model.signature, options.decode(request.options)
    reads_all = takes_frame(signature) or (takes_files(signature) and not chosen.column) or model.truncation is not None
    if reads_all or not request.rules or chosen.api or not has_index(request.path, EDGE_BYTES):
        return Surveyed()
    source = sources.open(request, signature, rules_of(signature), Plan())
    index = in_thread(source.plan).index
    if index is None:
        return Surveyed()
    ranges: set[tuple[int, int]] = set()
    for rows in (_head(model, source.count()), *verdicts.checked_rows(model, source.count())):
        if (some := index.ranges(rows.start, rows.stop)) is None:
            return Surveyed()
        ranges.update(some)
    return Surveyed(sorted(ranges))


def _head(model: BatchedModel, count: int) -> range:
    """The rows that the model's warnings are about. The job waits until they are fetched."""
    fitting = max(1, CELLS_AT_ONCE // row_width(Plan(), model.signature))
    return range(min(count, HEAD_ROWS, fitting, model.chunk_rows(model.policy)))


def plan_job(model: BatchedModel, request: Count, sources: Sources, in_thread: InThread) -> RowCount:
    """The result has a signature if the job's rows have decided how the version is batched."""
    signature, chosen = model.signature, options.decode(request.options)
    if chosen.api:
        handler_of(model, chosen.api, model.context())
        size = stepwise.task_rows(signature) if chosen.api in GENERATING else 0
        counted: RowCount = in_thread(lambda: api_lines.plan(request.path, request.rules, size))
        return counted
    rules = rules_of(signature) if request.rules else ""
    return plan_source(model, replace(request, rules=rules), sources.open(request, signature, rules, Plan()), in_thread)


def plan_source(model: BatchedModel, request: Count, source: Reader, in_thread: InThread) -> RowCount:
    """Plan an open input. `request` has the complete rules."""
    signature, stored = model.signature, model.policy
    if signature.kind == WEB and not signature.declares_rows:
        raise InvalidArgument(NO_ROUTE)
    rules, chosen = request.rules, options.decode(request.options)
    context = model.context(params=parameters.for_model(signature, chosen.params)[0])
    count: int = in_thread(source.count)
    if not rules or not count:  # the first release's readers give other rows
        return RowCount(count, rules)
    plan: Plan = in_thread(source.plan)

    def read(spans: Sequence[range]) -> list[Chunk]:
        chunks: list[Chunk] = in_thread(lambda: [one for rows in spans for one in read_chunks(source, rows, Budget())])
        return chunks

    def read_head() -> Chunk:
        chunk: Chunk = in_thread(lambda: source.read(0, _head(model, count).stop, Budget()))
        return chunk

    def head() -> Iterator[Group]:
        yield from feeds(read_head(), signature)[0]

    unfilled = unfilled_fields(signature, read_head)
    truncation = model.truncation
    warning = model.note(head(), context) if truncation is None else _truncation_note(truncation, context, count, read)
    found = verdicts.check_job(model, context, count, read)
    is_shared = found.is_decided and verdicts.applies_to_version(stored, found)
    plan = replace(verdicts.with_verdict(plan, found), task_rows=stepwise.task_rows(signature))
    apart = found.note if count > 1 else ""
    note = one_line(
        "; ".join(filter(None, (unfilled, source.note, warning, apart))), characters_max=NOTE_CHARACTERS_MAX
    )
    width = row_width(plan, signature)
    whole_rows = plans.one_call_rows(count, width, os.path.getsize(request.path)) if plan.one_call else 0
    return RowCount(
        count, rules, note, plans.encode(plan), whole_rows, signature.with_batching(found) if is_shared else None
    )


def _truncation_note(truncation: Truncation, context: CallContext, count: int, read: verdicts.Read) -> str:
    """About as many rows as there is time for."""
    truncated, seen, deadline_s = 0, 0, time.monotonic() + COUNT_S
    while seen < count and (not seen or time.monotonic() < deadline_s):
        rows = range(seen, min(count, seen + COUNT_ROWS))
        groups = (group for chunk in read([rows]) for group in feeds(chunk, context.signature)[0])
        truncated += sum(truncation.count(group, context) for group in groups)
        seen = rows.stop
    return truncation.note(truncated, seen, is_all=seen == count)

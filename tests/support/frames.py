# Reads an input as a job does: one reader plans, and others read the tasks with that plan.
from __future__ import annotations

from idunno.inputs.common.rows import Budget
from idunno.inputs.formats import open_source
from idunno.inputs.tables.frames import Frame, concatenate
from idunno.inputs.tensors.feeds import feeds
from idunno.models import plans
from idunno.models.options import NO_OPTIONS
from idunno.models.signature import Signature, TensorSpec

FRAME = Signature("python", (TensorSpec("table", "json", (None,), 0, "columns"),), (), typed=True)


def planned(path, model, options=NO_OPTIONS, kind="csv"):
    """The row count, the plan and the note."""
    source = open_source(str(path), kind, rules="2", signature=model, options=options)
    try:
        plan = source.plan()
        return source.count(), plans.decode(plans.encode(plan)), source.note
    finally:
        source.close()


def read_all(path, model, options=NO_OPTIONS, *, step=10**6, kind="csv"):
    """The chunks of tasks of `step` rows, which two readers take in turn."""
    count, plan, _ = planned(path, model, options, kind)
    sources = [open_source(str(path), kind, rules="2", signature=model, options=options, plan=plan) for _ in range(2)]
    chunks = []
    for task, first in enumerate(range(0, count, step)):
        last = min(count, first + step)
        while first < last:
            chunks.append(sources[task % 2].read(first, last, Budget()))
            assert chunks[-1].ids == range(first, first + len(chunks[-1].ids))
            assert len(chunks[-1].ids) > 0
            first += len(chunks[-1].ids)
    for source in sources:
        source.close()
    return chunks


def frame_of(chunks, model=FRAME):
    """The DataFrame of all good rows. Each chunk must have the same types."""
    frames = [group.rows["table"] for chunk in chunks for group in feeds(chunk, model)[0]]
    assert len({frame.types for frame in frames}) == 1
    return concatenate(frames).to_pandas()


def rows_of(chunks, model):
    """For each row what the model gets or its error, and its kept cells, as text."""
    found = []
    for chunk in chunks:
        groups, bad = feeds(chunk, model)
        rows = {index: error.error for index, error in bad.items()}
        for group in groups:
            inputs = [one.records() if isinstance(one, Frame) else one.tolist() for one in group.rows.values()]
            rows |= dict(zip(group.indices, zip(*inputs, strict=True), strict=True))
        kept = [None] * len(rows) if chunk.kept is None else chunk.kept.to_pylist()
        found += [repr((rows[index], kept[index])) for index in range(len(chunk.ids))]
    return found

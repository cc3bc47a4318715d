# Profiles a reference table on the user's machine.
#
# Rule 1: the table takes the path of a request: the same reader, the same conversion to the model's
#         inputs, and the same reduction to cells.
from __future__ import annotations

import os
import random
import shutil
import tempfile
from bisect import bisect_left
from contextlib import ExitStack, closing
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.features.drift.core import reference
from idunno.features.drift.core.differences import ROWS_MIN
from idunno.features.drift.core.profile import Cell, Row, by_column, columns_of, distinct_rows, least, mark
from idunno.inputs.common.rows import Budget, Reader
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import feeds
from idunno.inputs.tensors.row_cells import input_cells
from idunno.models.columns import listed
from idunno.models.options import Options
from idunno.models.signature import JSON, Signature, rules_of

ROWS: Final = 5_000
"""The size of the sample: ten times that of a model process."""
CHUNK_ROWS: Final = 4_096


def profile_of(
    name: str, table: str | os.PathLike[str] | IO[bytes], kind: str, signature: Signature, exclude: tuple[str, ...]
) -> tuple[bytes, list[str]]:
    """The encoded profile, and notices for the user. Raises InvalidArgument, OSError."""
    with ExitStack() as stack:
        if not isinstance(table, str | os.PathLike):  # readers take a path
            copy = stack.enter_context(tempfile.NamedTemporaryFile())
            shutil.copyfileobj(table, copy)
            copy.flush()
            table = copy.name
        rules = rules_of(signature)
        source = open_source(os.fspath(table), kind, rules=rules, signature=signature, options=Options(drop=exclude))
        stack.enter_context(closing(source))
        total = source.count()
        rows, errors = _sample(source, total, signature)
        notes = [source.note] if source.note else []
    if errors:
        unread = f"the model cannot read {len(errors):,} of {len(rows) + len(errors):,} sampled rows ({errors[0]})"
        if len(errors) > len(rows):
            raise InvalidArgument(unread)
        notes.append(f"{unread}; they are left out")
    marks = [mark(row) for row in rows]
    if distinct_rows(least(marks)) < ROWS_MIN:
        raise InvalidArgument(f"it has {len(set(marks))} distinct rows, and at least {ROWS_MIN} are needed")
    if ids := [one for one in reference.id_columns(rows) if one not in exclude]:
        notes.append(f"{listed(ids)} of the reference is taken for an id, and not compared")
    columns = columns_of(rows, marks, total, are_inputs=True)
    inputs = {one: column for one, column in columns.items() if one not in (*ids, *exclude)}
    if not inputs:
        raise InvalidArgument("it has no column to compare: give the table that the model was trained on")
    name = name.encode(errors="replace").decode()[: reference.NAME_CHARACTERS_MAX]
    found = reference.Reference(name, rules, total, least(marks), inputs, signature.inputs[0].type == JSON)
    return reference.encode(found), notes


def _sample(source: Reader, total: int, signature: Signature) -> tuple[list[Row], list[str]]:
    """Rows from all of the table, which may be sorted, and the errors of the invalid ones."""
    drawn = sorted(random.Random(total).sample(range(total), min(total, ROWS)))
    rows, errors, at = list[Row](), list[str](), 0
    while at < len(drawn):
        first = drawn[at]
        chunk = source.read(first, min(total, first + CHUNK_ROWS), Budget())
        end = bisect_left(drawn, first + len(chunk.ids))
        wanted, at = {row - first for row in drawn[at:end]}, end
        groups, bad = feeds(chunk, signature)
        errors += [f"row {first + index}: {bad[index].error}" for index in sorted(wanted.intersection(bad))]
        for group in groups:
            if places := [place for place, index in enumerate(group.indices) if index in wanted]:
                rows += [by_column(_as_sampled(cells), signature) for cells in input_cells(signature, group, places)]
    return rows, errors


def _as_sampled(cells: dict[str, Cell | list[Cell]]) -> dict[str, Cell | list[Cell]]:
    """A length is an integer until it has been through a sample page."""
    return {name: float(cell) if isinstance(cell, int) else cell for name, cell in cells.items()}

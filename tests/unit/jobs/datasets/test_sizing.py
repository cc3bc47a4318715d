from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.jobs.datasets.pieces import Layout
from idunno.jobs.datasets.sizing import SPLIT_BYTES, RowCost, Sizer
from idunno.jobs.store import Entry


@given(st.lists(st.integers(1, 5_000), max_size=20), st.floats(1e-7, 0.1), st.integers(1, 200))
def test_spans_have_each_row_once(blocks, row_s, slots):
    spans = Sizer(RowCost(row_s, 50, 50, 20), sum(blocks), slots).spans(Layout(blocks, [50 * rows for rows in blocks]))
    assert [row for span in spans for row in range(span.first, span.last)] == list(range(sum(blocks)))


@pytest.mark.parametrize("row_s", [1e-4, 1e-2, 1.0])
def test_all_slots_share_one_row_group_of_an_expensive_model(row_s):
    sizer = Sizer(RowCost(row_s, 20, 20, 20), 10**6, 16)
    assert sizer.divides(Entry("a", 20 * 10**6, "1"), has_footer=True)
    seconds = [(span.last - span.first) * row_s for span in sizer.spans(Layout([10**6], [20 * 10**6]))]
    assert len(seconds) >= 16
    assert 1 <= min(seconds) <= max(seconds) <= 60


def test_planner_does_not_scan_many_files_of_a_cheap_model():
    sizer = Sizer(RowCost(1e-6, 100, 100, 20), 10**9, 16)
    assert not sizer.divides(Entry("a", 150 * 10**6, "1"), has_footer=False)
    assert sizer.divides(Entry("a", 10**9, "1"), has_footer=False)


@given(st.lists(st.integers(0, 2 * SPLIT_BYTES), min_size=1))
def test_groups_have_each_file_once_and_a_bounded_size(sizes):
    files = [Entry(str(at), size, "1") for at, size in enumerate(sizes)]
    groups = list(Sizer(RowCost(0.01, 1000, 1000, 20), len(files), 2).groups(files))
    assert [file for group in groups for file in group] == files
    assert all(len(group) == 1 or sum(file.size for file in group) <= SPLIT_BYTES for group in groups)

from __future__ import annotations

import heapq

import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.jobs.datasets.pieces import Layout
from idunno.jobs.datasets.sizing import SPLIT_BYTES, RowCost, RunCapacity, Sizer
from idunno.jobs.store import Entry


@given(st.lists(st.integers(1, 5_000), max_size=20), st.floats(1e-7, 0.1), st.integers(1, 200))
@pytest.mark.slow
def test_spans_have_each_row_once(blocks, row_s, slots):
    sizer = Sizer(RowCost(row_s, 50, 50, 20), sum(blocks), RunCapacity(slots))
    spans = sizer.spans(Layout(blocks, [50 * rows for rows in blocks]), 0)
    assert [row for span in spans for row in range(span.first, span.last)] == list(range(sum(blocks)))


@pytest.mark.parametrize("row_s", [1e-4, 1e-2, 1.0])
def test_all_slots_share_one_row_group_of_an_expensive_model(row_s):
    sizer = Sizer(RowCost(row_s, 20, 20, 20), 10**6, RunCapacity(16))
    assert sizer.divides(Entry("a", 20 * 10**6, "1"), 0, has_footer=True)
    seconds = [(span.last - span.first) * row_s for span in sizer.spans(Layout([10**6], [20 * 10**6]), 0)]
    assert len(seconds) >= 16
    assert 1 <= min(seconds) <= max(seconds) <= 60


def test_slots_share_one_row_group_of_images():
    sizer = Sizer(RowCost(0.002, 50_000, 50_000, 20), 4_000, RunCapacity(2))
    assert [span.last for span in sizer.spans(Layout([4_000], [4_000 * 50_000]), 0)] == [2_000, 4_000]


def test_planner_does_not_scan_many_files_of_a_cheap_model():
    sizer = Sizer(RowCost(1e-6, 100, 100, 20), 10**9, RunCapacity(16))
    assert not sizer.divides(Entry("a", 150 * 10**6, "1"), 0, has_footer=False)
    assert sizer.divides(Entry("a", 10**9, "1"), 0, has_footer=False)


@given(st.lists(st.integers(0, 2 * SPLIT_BYTES), min_size=1))
def test_groups_have_each_file_once_and_a_bounded_size(sizes):
    files = [Entry(str(at), size, "1") for at, size in enumerate(sizes)]
    groups = list(Sizer(RowCost(0.01, 1000, 1000, 20), len(files), RunCapacity(2)).groups(files, 0))
    assert [file for group in groups for file in group] == files
    assert all(len(group) == 1 or sum(file.size for file in group) <= SPLIT_BYTES for group in groups)


def split_rows(row_s, files, rows, capacity):
    """The rows of each split, for Parquet files of so many rows. Files of one row are grouped."""
    sizer, file = Sizer(RowCost(row_s, 20, 20, 20), files * rows, capacity), Entry("a", 20 * rows, "1")
    if rows == 1:
        return [len(group) for group in sizer.groups([file] * files, 0)]
    sizes = []
    for later in reversed(range(0, files * rows, rows)):
        if sizer.divides(file, later, has_footer=True):
            sizes += [span.last - span.first for span in sizer.spans(Layout([rows], [file.size]), later)]
        else:
            sizes.append(rows)
    return sizes


@pytest.mark.parametrize("files", [1, 5, 7, 13, 25, 37, 49, 6_000])
def test_slots_end_a_short_run_together(files):
    ends = [0] * 6
    for rows in split_rows(0.01, files, 6_000 // files, RunCapacity(6)):
        heapq.heapreplace(ends, ends[0] + rows)
    assert max(ends) < 1.04 * sum(ends) / 6


def test_one_slot_gets_no_small_parts():
    assert set(split_rows(0.01, 10, 10_000, RunCapacity(1))) == {1_000}


@pytest.mark.parametrize("slots", [2, 6])
def test_long_run_uses_all_slots_until_its_last_second_with_few_small_parts(slots):
    sizes, ends = split_rows(0.01, 10, 10_000, RunCapacity(slots)), [0] * slots
    for rows in sizes:
        heapq.heapreplace(ends, ends[0] + rows)
    assert max(ends) - min(ends) < 100
    assert sum(rows < 1_000 for rows in sizes) <= 10 * slots


@pytest.mark.parametrize("is_shared", [False, True])
def test_large_cluster_gets_long_splits(is_shared):
    sizes = split_rows(0.001, 40, 10**6, RunCapacity(800, 8.0, is_shared))
    assert sum(sizes) * 0.001 / len(sizes) > 6.0


@pytest.mark.parametrize("row_s", [0.3, 5.0, 100.0])
@pytest.mark.parametrize(("files", "rows"), [(1, 50), (7, 1_000), (49, 1)])
def test_slow_sample_gives_no_split_of_one_row(row_s, files, rows):
    assert min(split_rows(row_s, files, rows, RunCapacity(6))) > 1


def test_few_slow_rows_use_all_slots():
    assert split_rows(100.0, 6, 1, RunCapacity(6)) == [1] * 6

"""How notes are grouped by cause, and what `--max-errors` allows."""

from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets.notes import CAUSES_MAX, LEFT_OUT, Notes
from idunno.jobs.error_limit import errors_allowed
from idunno.models.columns import new_categories


@pytest.mark.parametrize("value", ["b", "it's; 3 of 4 ", "\"'; \n", "long " * 500], ids=range(4))
@pytest.mark.parametrize("columns", [("x1", "x2"), ("1", "2")])
def test_the_cause_is_the_column_whatever_its_values(columns, value):
    notes = Notes()
    for cells in (["a", "new"], [value] * 2):
        notes.add_joined("; ".join(new_categories(name, cells, {"a"}) for name in columns))
    assert list(notes.counts.values()) == [3, 3]


def test_further_causes_become_one_note():
    notes = Notes()
    for number in range(100):
        notes.add(f"column c{number} is odd")
    assert list(notes.first.values())[CAUSES_MAX:] == [LEFT_OUT]


@pytest.mark.parametrize(("limit", "allowed"), [(0, 0), ("7", 7), ("0.7%", 7), ("0.05%", 0), ("100%", 1000)])
def test_a_limit_is_a_count_or_a_share(limit, allowed):
    assert errors_allowed(limit, 1000) == allowed


@pytest.mark.parametrize("limit", ["", -1, "0.5", "101%", "nan%", True])
def test_other_limits_are_refused(limit):
    with pytest.raises(InvalidArgument):
        errors_allowed(limit, 1000)

# Workbooks: what a sheet shows beside the values of its cells.
from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from idunno.base.errors import InvalidArgument
from tests.support.samples.workbooks import Code, xlsx
from tests.support.tables import TITANIC, given

HEAD = ["age", "fare", "sex", "embarked", "pclass"]
ANN = [22, 7.25, "female", "S"]
BEN = [40, 9.5, "male", "Q"]


def rows(path: Path, *cells: list[Any], merged: str = "") -> tuple[list[Any], str]:
    return given(path / "x.xlsx", xlsx([HEAD, *cells], merged=merged), TITANIC)


def test_a_number_that_its_format_shows_with_zeros_is_refused_as_text(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="shows 01067, but the cell holds the number 1067"):
        rows(tmp_path, [*ANN, Code(10115)], [*BEN, Code(1067)])
    (first,), _ = rows(tmp_path, [*ANN, Code(10115)])
    assert first[-1] == ["10115"]
    (first,), _ = rows(tmp_path, [Code(22), *ANN[1:], 3])  # the model expects a number there
    assert (first[0], first[-1]) == ([22], ["3"])


def test_merged_cells_count_for_each_of_their_rows(tmp_path: Path) -> None:
    found, note = rows(tmp_path, [*ANN, "1st"], [*BEN, None], [*ANN, None], merged="E2:E3")
    assert [row[-1] for row in found] == [["1st"], ["1st"], [""]]
    assert "merged cells" in note


def test_a_row_without_a_value_is_a_row_and_is_told(tmp_path: Path) -> None:
    found, note = rows(tmp_path, [*ANN, "1st"], [None] * 4 + [""], [*BEN, "2nd"])
    assert [row[0] for row in found] == [[22], [None], [40]]
    assert note == "rows without a value were given to the model like the others"
    table = f"{','.join(HEAD)}\n1,2,a,b,c\n,,,,\n3,4,a,b,c\n"
    assert given(tmp_path / "x.csv", table.encode(), TITANIC)[1] == note
    assert given(tmp_path / "x.csv", table.replace(",,,,", "").encode(), TITANIC)[1] == ""


@pytest.mark.slow
def test_a_blank_far_below_the_table_costs_little_and_is_no_row(tmp_path: Path) -> None:
    started = time.process_time()
    found, _ = rows(tmp_path, [*ANN, "1st"], *([None] for _ in range(100_000)), [" "])
    assert len(found) == 1
    assert time.process_time() - started < 10  # each of them copied all others

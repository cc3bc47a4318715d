# Tables: what a user has to read and copy is whole, whatever the width.
from __future__ import annotations

import io
import re
import sys
from typing import Any

import pytest

from idunno.cli.common import render

JOB = "3f0c2a9e41d84a05b6c1de9f0a7b2c3d"
MOMENT = "2026-11-30T20:13:20.435Z"


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


def shown(
    monkeypatch: pytest.MonkeyPatch, width: int, columns: list[str], rows: list[list[object]], **more: Any
) -> list[str]:
    monkeypatch.setattr(sys, "stdout", screen := Screen())
    monkeypatch.setenv("COLUMNS", str(width))
    monkeypatch.setenv("TERM", "xterm")
    render.table(columns, rows, **more)
    return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", screen.getvalue()).splitlines()


def test_members_fit_a_terminal_of_80_characters(monkeypatch: pytest.MonkeyPatch) -> None:
    columns = ["name", "id", "address", "state", "role", "version", "slots"]
    lines = shown(
        monkeypatch, 80, columns, [["n1", "ba903e11deb507bd", "127.0.0.1:17400", "active", "scheduler", "0.1.0", 1]]
    )
    assert max(map(len, lines)) <= 80
    assert any("ba903e11deb507bd  127.0.0.1:17400  active  scheduler" in line for line in lines)


@pytest.mark.parametrize(
    ("width", "left_out"), [(90, ""), (80, "slots"), (70, "slots version"), (60, "slots version id")]
)
def test_what_has_no_room_on_a_terminal_is_left_out(width: int, left_out: str, monkeypatch: pytest.MonkeyPatch) -> None:
    columns = ["name", "id", "address", "state", "role", "version", "slots"]
    row: list[object] = ["vm-17400", "ba903e11deb507bd", "192.168.100.101:17400", "active", "scheduler", "0.1.0", 1]
    lines = shown(monkeypatch, width, columns, [row], spare=("slots", "version", "id", "role"))
    assert max(map(len, lines)) <= width
    titles = next(line for line in lines if "name" in line).split()
    assert titles == [column for column in columns if column not in left_out.split()]


@pytest.mark.parametrize("width", [40, 80, 120, 300])
def test_ids_are_never_folded(width: int, monkeypatch: pytest.MonkeyPatch) -> None:
    row: list[object] = [JOB, "root@local", "success", 1797, MOMENT, "its input could not be read: it is no array"]
    lines = shown(monkeypatch, width, ["job", "client", "state", "queries", "submitted", "reason"], [row])
    assert any(JOB in line and MOMENT in line for line in lines)


def test_a_reason_is_folded_where_all_else_fits(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = shown(monkeypatch, 60, ["job", "reason"], [[JOB, "its input could not be read: it is no array at all"]])
    assert max(map(len, lines)) <= 60
    assert sum(JOB in line for line in lines) == 1


def test_one_long_name_does_not_push_the_others_aside(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = shown(monkeypatch, 80, ["name", "size"], [["short", 7], ["x" * 512, 8]])
    short = next(line for line in lines if "short" in line)
    assert len(short) <= 80
    assert "x" * 512 in "".join(lines)


JOBS = ["job", "client", "model", "state", "queries", "done", "errors", "submitted", "reason"]
MANY = 1_797
WAITS = "model digits has failed: 0 of 2 workers ready; n1, n2: bad.onnx cannot be loaded"
ROWS: list[list[object]] = [
    [JOB, "root@local", "digits", "success", MANY, MANY, 0, MOMENT, ""],
    ["77aa0011" * 4, "root@local", "resnet", "running", MANY, 504, 0, MOMENT, WAITS],
    ["55bb0011" * 4, "root@local", "resnet", "planning", 0, 0, 0, MOMENT, WAITS],
]


@pytest.mark.parametrize(("width", "left_out"), [(80, ["client"]), (60, ["client", "submitted"]), (300, [])])
def test_jobs_fit_a_terminal_with_short_ids_and_reasons_below(
    monkeypatch: pytest.MonkeyPatch, width: int, left_out: list[str]
) -> None:
    how = {"ids": ["job", "reason"], "spare": ["reason", "client", "submitted", "errors"], "reason": "reason"}
    lines = shown(monkeypatch, width, JOBS, ROWS, **how)
    head = next(line for line in lines if "queries" in line)
    below = [] if width == 300 else ["reason"]
    assert head.split() == [title for title in JOBS if title not in [*left_out, *below]]
    assert sum("3f0c2a9e  " in line for line in lines) == 1
    assert JOB not in "".join(lines)
    if below:
        assert lines[-1] == f"77aa0011, 55bb0011: {WAITS}"
        assert max(map(len, lines[:-1])) <= width


def test_a_table_without_reasons_has_no_room_for_them(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = shown(monkeypatch, 300, JOBS, ROWS[:1], reason="reason")
    assert "reason" not in "".join(lines)
    assert any(JOB in line for line in lines)


def test_a_list_of_many_nodes_is_folded_between_their_names(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [f"node-{i}" for i in range(20)]
    lines = shown(monkeypatch, 60, ["model", "workers", "runtime"], [["digits", nodes, "onnx"]])
    assert max(map(len, lines)) <= 60
    assert all(any(f"{node}" in line for line in lines) for node in nodes)


def test_what_is_piped_has_whole_ids_and_all_columns(capsys: pytest.CaptureFixture[str]) -> None:
    render.table(JOBS, ROWS, ids=["job"], spare=["client"], reason="reason")
    head, first, *_ = capsys.readouterr().out.splitlines()
    assert head.split() == JOBS
    assert first.startswith(f"{JOB}  root@local")


def test_a_long_text_keeps_its_room_where_another_column_can_be_missed(monkeypatch: pytest.MonkeyPatch) -> None:
    row: list[object] = [MOMENT, f"digits {JOB} n1", f"task 3 of job {JOB} went to n1: digits is first of 2 models"]
    how = {"ids": ["about", "why"], "spare": ["about"], "reason": "why"}
    lines = shown(monkeypatch, 80, ["time", "about", "why"], [row], **how)
    assert "about" not in "".join(lines)
    assert any(f"{MOMENT}  task 3 of job 3f0c2a9e went to n1" in line for line in lines)


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (0, "0 B"),
        (999, "999 B"),
        (1_000, "1.0 kB"),
        (8_388_608, "8.4 MB"),
        (999_999, "1.0 MB"),
        (5 * 10**15, "5000.0 TB"),
    ],
)
def test_sizes_are_in_the_units_of_the_progress_bar(count: int, text: str) -> None:
    assert render.size(count) == text


def test_columns_that_a_table_does_not_have_may_be_named(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = shown(monkeypatch, 80, ["name"], [["n1"]], ids=["task"], spare=["zone", "paused"], reason="paused")
    assert "n1" in "".join(lines)


def test_a_column_that_is_left_out_is_named_unless_it_is_empty(monkeypatch, capsys) -> None:
    shown(monkeypatch, 40, ["job", "key", "detail"], [[JOB, None, "x" * 30]], spare=["key", "detail"])
    said = capsys.readouterr().err
    assert ("detail" in said, "key" in said) == (True, False)


def test_a_missing_reason_is_not_written_below_the_table(monkeypatch: pytest.MonkeyPatch) -> None:
    rows: list[list[object]] = [[JOB, None], ["other", WAITS]]
    lines = shown(monkeypatch, 60, ["job", "reason"], rows, spare=["reason"], reason="reason")
    assert [line for line in lines if ": " in line] == [f"other: {WAITS}"]

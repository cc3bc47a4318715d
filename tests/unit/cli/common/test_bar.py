# The progress bar of a transfer: how much, how fast, how long still; and none where nobody looks.
from __future__ import annotations

import io
import re
import sys
from collections.abc import Callable
from typing import Any

import pytest

from idunno.cli.common import render
from idunno.cli.common.bar import drawn
from idunno.cli.common.running import note
from idunno.cli.common.wait_reason import WaitReason


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_a_transfer_shows_bytes_rate_and_time_left(monkeypatch: pytest.MonkeyPatch) -> None:
    import rich.progress

    now_s, made = 0.0, rich.progress.Progress.__init__

    def with_our_clock(self: Any, *columns: Any, **more: Any) -> None:
        clock: Callable[[], float] = lambda: now_s  # noqa: E731
        made(self, *columns, get_time=clock, auto_refresh=False, **more)

    monkeypatch.setattr(rich.progress.Progress, "__init__", with_our_clock)
    monkeypatch.setattr(sys, "stderr", screen := Screen())
    monkeypatch.setenv("COLUMNS", "160")
    monkeypatch.setenv("TERM", "xterm")
    with render.bar("weights", in_bytes=True) as update:
        assert update is not None
        for second in range(1, 4):
            now_s = float(second)
            update(second * 10_000_000, 90_000_000)
    shown = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", screen.getvalue())
    assert "weights" in shown
    assert "30.0/90.0 MB" in shown
    assert "10.0 MB/s" in shown
    assert "0:00:06" in shown  # 60 MB are left


def test_a_message_stands_on_a_line_of_its_own_above_the_bar(monkeypatch: pytest.MonkeyPatch) -> None:
    class Terminal(io.TextIOWrapper):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr(sys, "stderr", screen := Terminal(written := io.BytesIO(), encoding="utf-8"))
    monkeypatch.setenv("TERM", "xterm")
    with render.bar("weights", in_bytes=True):
        note("n1: assigned")
    screen.flush()
    shown = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", written.getvalue().decode())
    assert "n1: assigned" in re.split(r"[\r\n]+", shown)


def test_without_a_terminal_there_is_no_bar(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", screen := io.StringIO())
    with render.bar("weights", in_bytes=True) as update:
        assert update is None
    assert screen.getvalue() == ""


def test_why_work_stands_still_is_below_the_bar_as_long_as_it_does(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", Screen())
    monkeypatch.setenv("TERM", "xterm")
    with drawn("job 1", in_bytes=False) as shown:

        def lines() -> list[str]:
            return [str(line) for line in shown.get_renderables()][1:]

        why = WaitReason(shown)
        for _ in range(3):
            why.update(504, "n2 is \x1b[31maway")
        assert lines() == ["no progress: n2 is \\x1b[31maway"]
        why.update(505, "n2 is away")
        assert lines() == []


def test_without_a_terminal_a_reason_is_a_line_once(capfd: pytest.CaptureFixture[str]) -> None:
    why = WaitReason()
    heard = [(1, "busy"), (1, "busy"), (1, "busy"), (2, "busy"), (2, "busy"), (2, ""), (2, "n2 is away"), (2, "busy")]
    for progress, reason in heard:
        why.update(progress, reason)
    assert capfd.readouterr().err.splitlines() == ["no progress: busy", "no progress: n2 is away", "no progress: busy"]


def test_a_long_note_above_the_bar_can_be_pasted(monkeypatch, capsys):
    for name, value in {"FORCE_COLOR": "1", "TERM": "xterm", "COLUMNS": "40"}.items():
        monkeypatch.setenv(name, value)
    code = "    return " + " + ".join(["value"] * 20)
    with drawn("sending", in_bytes=True):
        note(code)
    assert code in capsys.readouterr().err

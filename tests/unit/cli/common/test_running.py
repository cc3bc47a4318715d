# The common options, exit statuses and errors of all commands.
from __future__ import annotations

import asyncio
import gc
import logging
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

import click
import pytest

from idunno.base import errors
from idunno.base.times import iso_time, parse_duration_s, parse_until
from idunno.cli.commands.files import QUORUM_MAX
from idunno.cli.common import running
from idunno.cli.common.options import Command, Group, explain_time, parse_time_ms
from idunno.cli.common.running import exit_code_of
from idunno.cli.root import cli
from idunno.coordinator.state_machine.schema.records import COPIES_WANTED
from idunno.node.system.logs import ScreenFormatter
from tests.unit.cli.support import Terminal


def commands(group: click.Group = cli, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    yield path, group
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from commands(command, (*path, name))
        else:
            yield (*path, name), command


@pytest.mark.parametrize(("path", "command"), list(commands()), ids=lambda value: str(value))
@pytest.mark.sampled
def test_every_command_has_the_common_options_and_a_help_with_an_example(
    idunno: Terminal, path: tuple[str, ...], command: click.Command
) -> None:
    assert isinstance(command, (Command, Group))
    text = idunno.ok(*path, "--help").out
    for option in ("--json", "--cluster WHERE", "--timeout SECONDS"):
        assert option in text
    assert command.examples
    for example in command.examples:
        assert f"    {example}" in text.rpartition("Example")[2]
        assert example.startswith(" ".join(["idunno", *path[:1]]))
    assert {flag for flags in command.headings.values() for flag in flags} <= {one.opts[0] for one in command.params}


def test_all_commands_of_this_version_are_there() -> None:
    promised = (
        "up down init join node leave remove pause resume recover snapshot restore dump upgrade chat clock "
        "login logins logout token users network try config secret members status "
        "put get get-versions versions ls where store delete retain trash repair scrub volume "
        "deploy rollback restart undeploy models predict infer jobs cancel forget results rates times batch-size assignments "
        "notify track feedback drift location schedule owner audit retention "
        "explain grep logs docs shell promote app apply export service train trainings top doctor trace dashboard stream"
        " domain stop start exec"
    )
    assert sorted(cli.commands) == sorted(promised.split())


@pytest.mark.parametrize(
    "arguments",
    [
        ["--json", "--cluster", "/c", "--timeout", "7", "ls"],
        ["ls", "--json", "--cluster", "/c", "--timeout", "7s"],
        ["--cluster", "/other", "--timeout", "1", "ls", "--cluster=/c", "--timeout=7", "--json"],
    ],
)
def test_the_common_options_may_stand_anywhere(idunno: Terminal, arguments: list[str]) -> None:
    assert idunno.ok(*arguments).json == []
    assert idunno.asked == [("/c", 7.0)]


def test_they_may_stand_between_a_group_and_its_command_too(idunno: Terminal) -> None:
    assert idunno.ok("token", "--json", "ls").json
    assert idunno.ok("users", "--json").json
    assert idunno.ok("--json", "users").json


@pytest.mark.parametrize("code", sorted(errors.BY_CODE))
def test_every_error_ends_in_one_line_and_its_exit_status(idunno: Terminal, code: str) -> None:
    raised = errors.from_code(code, "what went wrong, 3 of 5,\n  see `idunno status`")

    async def fails(where: str | None, timeout_s: float | None) -> object:
        raise raised

    running.connect = fails  # type: ignore[assignment] # the fixture puts the real one back
    outcome = idunno("ls")
    assert outcome.error == "error: what went wrong, 3 of 5, see `idunno status`"
    assert outcome.out == ""
    unknown = ("may-have-happened", "connection-lost", "deadline-exceeded", "cancelled", "disk-failed", "internal")
    assert outcome.status == (3 if code in unknown else 1)


@pytest.mark.slow
def test_an_unknown_outcome_of_a_change_is_3_and_of_a_request_is_1(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"x")
    idunno.fake.world.trouble = lambda node, method: errors.ConnectionLost("the connection broke")
    changed = idunno("put", str(tmp_path / "a"), "a", "--timeout", "0.3")
    assert changed.status == 3
    asked = idunno("ls", "--timeout", "0.3")
    assert asked.status == 1


def test_a_bug_behind_a_change_may_have_happened_and_behind_a_request_has_failed(
    idunno: Terminal, tmp_path: Path
) -> None:
    (tmp_path / "a").write_bytes(b"x")
    idunno.fake.world.trouble = lambda node, method: errors.InternalError("internal error 5f3a; see the log of node n1")
    assert idunno("put", str(tmp_path / "a"), "a").status == 3
    assert idunno("ls").status == 1


def test_no_text_from_elsewhere_reaches_the_terminal_with_its_control_characters(idunno: Terminal) -> None:
    reason = "digits failed: node \x1b]0;owned\x07 \x9b2J"
    idunno.fake.world.trouble = lambda node, method: errors.ModelFailed(reason)
    outcome = idunno("ls")
    assert outcome.error == "error: digits failed: node \\x1b]0;owned\\x07 \\x9b2J"


def test_a_refused_change_is_certain(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"x")
    idunno.fake.world.trouble = lambda node, method: errors.Conflict("a has version 3, not 2: see `idunno versions a`")
    outcome = idunno("put", str(tmp_path / "a"), "a", "--if-version", "2", "--json")
    assert (outcome.status, outcome.out) == (1, "")
    assert outcome.error == "error: a has version 3, not 2: see `idunno versions a`"


def test_no_node_answers(idunno: Terminal) -> None:
    idunno.fake.world.down = {"n1", "n2"}
    outcome = idunno("put", __file__, "a")
    assert outcome.status == 1
    assert "none of its 2 nodes" in outcome.error
    assert "run `idunno up" in outcome.error


@pytest.mark.parametrize(
    "arguments",
    [
        ["nonsense"],
        ["ls", "--nonsense"],
        ["put", "only-one"],
        ["get-versions", "a", "0", "x"],
        ["batch-size", "m", "none"],
        ["ls", "--timeout", "0"],
        ["ls", "--timeout", "soon"],
        ["get", "a", "b", "--as-of", "yesterday"],
        ["get", "a", "b", "--as-of", "1h", "--version", "1"],
        ["token"],
        ["trash"],
        ["get-versions", "a", "99999999999999999999", "x"],
        ["get", "a", "b", "--version", "99999999999999999999"],
        ["retain", "a/", "--versions", "99999999999999999999"],
        ["retain", "a/", "--age", "99999999999d"],
        ["batch-size", "m", "99999999999999999999"],
        ["token", "new", "--role", "user", "--ttl", "99999999999999999d"],
        ["get", "no\udcffutf8", "x"],
        ["grep", "no\udcffutf8"],
        ["snapshot", "-"],
        ["dump", "-"],
        ["get", "a", "b", "--as-of", "999999999999999999999d"],
        ["put", "a", "b", "--write-quorum", "0"],
        ["put", "a", "b", "--write-quorum", "5"],
        ["put", "", "a"],
        ["put", "a", ""],
        ["get", "a", ""],
        ["get", "a/", ""],
        ["get-versions", "a", "1", ""],
        ["store", ""],
        ["scrub", ""],
        ["leave", ""],
        ["explain", ""],
        ["deploy", "m", ""],
        ["infer", "m", "x", "--output", ""],
        ["grep", "x", "--node", ""],
        ["snapshot", ""],
        ["dump", ""],
        ["restore", "x", "--dir", ""],
        ["recover", "--dir", ""],
        ["up", "--dir", ""],
        ["down", "--purge", "--dir", ""],
        ["init", "--dir", "d", "--listen", ""],
        ["join", "", "--token", "t", "--dir", "d"],
        ["login", "h:1", "--token", "t", "--name", ""],
        ["token", "revoke", ""],
        ["trash", "empty", ""],
        ["users", "revoke", ""],
        ["ls", "--cluster", ""],
        [],
    ],
)
@pytest.mark.sampled
def test_wrong_usage_is_2_and_names_the_help(idunno: Terminal, arguments: list[str]) -> None:
    outcome = idunno(*arguments, stdin="") if not arguments else idunno(*arguments)
    assert outcome.status == 2
    assert outcome.out == ""
    assert "--help" in outcome.err
    assert idunno.asked == []
    if arguments:
        assert len(outcome.error) < 200


def test_what_ctrl_c_stops_before_it_begins_gives_no_warning(
    idunno: Terminal, monkeypatch: pytest.MonkeyPatch, recwarn: pytest.WarningsRecorder
) -> None:
    def stopped(work: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(asyncio, "run", stopped)
    assert idunno("ls").status == 130
    gc.collect()
    assert [str(warning.message) for warning in recwarn] == []


def test_an_option_is_no_value_of_the_one_before_it(idunno: Terminal) -> None:
    """That is what `--token $UNSET --dir d` leaves; the error was that --dir is missing."""
    outcome = idunno("join", "127.0.0.1:7400", "--token", "--dir", "d")
    assert (outcome.status, "'--token': --dir is an option; is a variable before it unset?" in outcome.error) == (
        2,
        True,
    )
    assert "'--cluster'" in idunno("ls", "--cluster", "--json").error


def test_an_empty_prefix_or_pattern_means_everything(idunno: Terminal) -> None:
    for arguments in (["ls", ""], ["retain", ""], ["grep", ""]):
        idunno.ok(*arguments)


def test_a_write_quorum_is_at_most_the_copies_there_are() -> None:
    assert QUORUM_MAX == COPIES_WANTED


def test_a_local_file_that_is_not_there_is_named(idunno: Terminal, tmp_path: Path) -> None:
    outcome = idunno("put", str(tmp_path / "gone"), "a")
    step = "check the path: is it spelled correctly, and does its folder exist?"
    assert (outcome.status, outcome.error) == (1, f"error: {tmp_path}/gone: No such file or directory; {step}")
    idunno.fake.world.put("a", b"x")
    got = idunno("get", "a", str(tmp_path / "nodir" / "x"))
    assert (got.status, got.error) == (1, f"error: {tmp_path}/nodir/x: No such file or directory; {step}")


def test_a_bug_is_one_line_and_a_story_only_when_asked(idunno: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    async def broken(where: str | None, timeout_s: float | None) -> object:
        raise AssertionError("n1 holds\nwhat it cannot hold")

    monkeypatch.setattr(running, "connect", broken)
    outcome = idunno("ls")
    assert outcome.status == 1
    assert outcome.error.startswith("error: internal: AssertionError: n1 holds what it cannot hold; set IDUNNO_DEBUG=1")
    assert "Traceback" not in outcome.err
    monkeypatch.setenv("IDUNNO_DEBUG", "1")
    assert "Traceback" in idunno("ls").err


def test_an_interrupt_is_no_error_of_ours(idunno: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    async def interrupted(where: str | None, timeout_s: float | None) -> object:
        raise asyncio.CancelledError

    monkeypatch.setattr(running, "connect", interrupted)
    assert idunno("ls").status == 130


def test_exit_codes_of_every_class() -> None:
    for cls in errors.BY_CODE.values():
        assert exit_code_of(cls("x")) == (3 if cls.may_have_happened else 1)
    assert exit_code_of(click.UsageError("x")) == 2
    assert exit_code_of(ValueError("x")) == 1


def test_durations_and_times() -> None:
    assert [parse_duration_s(text) for text in ("90", "45s", "1.5m", "12h", "1d", "250ms", "2w")] == [
        90,
        45,
        90,
        43_200,
        86_400,
        0.25,
        1_209_600,
    ]
    for bad in ("", "h", "-1", "1y", "nan", "inf", "1 h", "1e3"):
        with pytest.raises(ValueError, match="is not a duration"):
            parse_duration_s(bad)
    assert parse_time_ms("10m", 1_000_000) == 400_000
    with pytest.raises(ValueError, match="more than 100 years ago"):  # what is taken fits what is sent
        parse_time_ms("9999999999999999d", 0)
    assert parse_time_ms("1970-01-01T00:00:01Z", 0) == parse_time_ms("1970-01-01 00:00:01", 0) == 1000
    assert parse_time_ms("1970-01-01T01:00:00+01:00", 0) == 0
    with pytest.raises(ValueError, match="is not a time"):
        parse_time_ms("noon", 0)
    with pytest.raises(ValueError, match="a date or a number of seconds: write 2026-12-23, or 20261223s"):
        parse_time_ms("20261223", 0)
    assert parse_time_ms("20000000", 20_000_000_000) == 0


@pytest.fixture
def in_berlin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")  # a slim image has no names of zones
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.usefixtures("in_berlin")
def test_a_time_without_a_zone_is_never_misread_in_silence() -> None:
    now_ms = parse_time_ms("2026-12-23T01:30:00Z", 0)  # 02:30 on the wall
    with pytest.raises(
        ValueError, match=r"in the future: now it is 2026-12-23T01:30:00Z; .*write 2026-12-23T02:05:24\+01:00"
    ):
        explain_time("2026-12-23T02:05:24", now_ms, past=True)
    told = explain_time("2026-07-01 02:05:24", now_ms, past=True)
    assert told == (
        "2026-07-01 02:05:24 is taken as UTC, 04:05:24 here; for this machine's time write 2026-07-01T02:05:24+02:00"
    )
    assert "is taken as UTC" in explain_time("2026-12-24", now_ms, past=False)
    assert "is in the future" in explain_time("2026-12-24T00:00:00Z", now_ms, past=True)
    for clear in ("2h", "2026-12-23T01:30:20.577Z", "2026-12-23T02:05:24+01:00", "2026-12-23T00:00:00Z"):
        assert explain_time(clear, now_ms, past=True) == ""


@pytest.mark.usefixtures("in_berlin")
@pytest.mark.parametrize(
    ("text", "end"),
    [
        ("18:00", "2026-12-23T18:00:00+01:00"),
        ("8:00", "2026-12-24T08:00:00+01:00"),
        ("18:00Z", "2026-12-23T19:00:00+01:00"),
        ("2026-12-24 08:00", "2026-12-24T08:00:00+01:00"),
        ("2027-07-01", "2027-07-01T00:00:00+02:00"),
        ("2026-12-24T08:00:00Z", "2026-12-24T09:00:00+01:00"),
    ],
)
def test_an_end_is_a_moment_on_the_users_wall(text: str, end: str) -> None:
    now = datetime.fromisoformat("2026-12-23T09:30:00+01:00")
    found = parse_until(text, now)
    assert isinstance(found, datetime)
    assert found.isoformat() == end


def test_an_end_is_how_long_from_now_and_never_over_or_unclear() -> None:
    now = datetime.fromisoformat("2026-12-23T09:30:00+00:00")
    assert [parse_until(text, now) for text in ("2h", "30m", "90s")] == [
        timedelta(seconds=seconds) for seconds in (7_200, 1_800, 90)
    ]
    for bad, why in {
        "18": "write 18:00, or 90s",
        "20261224": "write 18:00, or 90s",
        "0s": "more than 0",
        "99999w": "100 years",
        "2026-12-23T09:29:00Z": "in the past",
        "25:00": "is not a time",
        "0001-01-01": "is",
        "noon": "is not a time",
        "": "is not a time",
    }.items():
        with pytest.raises(ValueError, match=why):
            parse_until(bad, now)


def test_a_printed_time_can_be_typed_back() -> None:
    for at_ms in (0, 1_766_455_524_577, 2_097_778_949_001):
        assert parse_time_ms(iso_time(at_ms), 0) == at_ms
        record = logging.makeLogRecord({"created": at_ms / 1000, "msecs": at_ms % 1000, "levelname": "INFO"})
        assert parse_time_ms(ScreenFormatter().format(record).split()[0], 0) == at_ms


@pytest.mark.slow
def test_the_client_loads_nothing_heavy() -> None:
    heavy = ("idunno.coordinator.state_machine.machine", "cryptography", "numpy")
    heavy += ("idunno.models.kinds", "idunno.planner.projects.folder", "idunno.client.declarations.cluster_file")
    program = f"import sys, idunno.client.api, idunno.client.connection.dial; print([m for m in {heavy!r} if m in sys.modules])"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "[]\n"


@pytest.mark.slow
def test_help_loads_nothing_heavy() -> None:
    heavy = ("asyncio", "msgspec", "rich", "prompt_toolkit", "numpy", "cryptography", "blake3", "ssl")
    program = f"import sys, idunno.cli.root; print([m for m in {heavy!r} if m in sys.modules])"
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert output.strip() == "[]"

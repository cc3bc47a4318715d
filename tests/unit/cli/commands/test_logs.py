# `idunno grep`: lines of all nodes' logs, and which nodes did not answer.
from __future__ import annotations

import json
import sys
import time

from idunno.base.times import iso_time
from idunno.grep.follow import OVERLAP_MS, Follower
from idunno.grep.messages import Line
from tests.unit.cli.support import Terminal


def test_grep_prints_lines_a_summary_and_who_did_not_answer(idunno: Terminal) -> None:
    idunno.fake.world.log_lines = [
        Line("n1", "node.jsonl", 7, "task failed \x1b[31m"),
        Line("n1", "node.jsonl", 8, "after", context=True),
    ]
    outcome = idunno.ok("grep", "-i", "FAILED", "-C", "1", "--since", "10m", "--node", "n1", "--node", "n2")
    assert outcome.out.splitlines() == ["n1:7: task failed \\x1b[31m", "n1-8- after"]
    assert "2 matches (n1 2 in 0.010 s)" in outcome.err
    assert "from n2: no answer within 5 s" in outcome.err
    (query,) = idunno.fake.world.asked("grep.query")
    assert (query.ignore_case, query.before, query.after, query.nodes) == (True, 1, 1, ["n1", "n2"])
    document = idunno.ok("grep", "x", "--json", "-A", "2", "-C", "5").json
    assert list(document) == ["matches", "counts", "unreachable", "seconds", "truncated", "gone"]
    assert document["matches"][0] == {"node": "n1", "file": "node.jsonl", "line": 7, "text": "task failed \x1b[31m"}
    assert document["matches"][1]["context"] is True
    assert (document["counts"], document["unreachable"]) == ({"n1": 2}, ["n2"])
    query = idunno.fake.world.asked("grep.query")[1]
    assert (query.before, query.after) == (5, 2)
    assert idunno.ok("grep", "-c", "x").out.splitlines()[-1] == "n1: 2"


def logged(at_ms: int, node: str = "n1", **fields: str) -> Line:
    entry = {"time": iso_time(at_ms), "level": "error", "node": node, "part": "worker", "text": "failed"}
    return Line(node, "node.jsonl", 7, json.dumps(entry | fields))


def test_only_plain_logs_on_a_terminal_is_rewritten_and_it_obeys_no_text(idunno: Terminal, monkeypatch) -> None:
    (line,) = idunno.fake.world.log_lines = [logged(0, trace="a\x1b[2J\nb")]
    assert idunno.ok("logs").out == f"n1:7: {line.text}\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("NO_COLOR", "1")
    assert idunno.ok("logs").out == f"{iso_time(0)} n1 error   worker: failed trace=a\\x1b[2J\n    b\n"
    assert idunno.ok("logs", ".").out == f"n1:7: {line.text}\n"
    assert idunno.ok("logs", "--json").json["matches"][0]["text"] == line.text
    assert idunno("logs", "-f", "-c").status == 2


def test_following_shows_each_line_once_also_a_twin_and_one_of_a_node_that_missed_a_search() -> None:
    now, follower = 10 * OVERLAP_MS, Follower(0)
    first, other, late = logged(now), logged(now - 9, "n2"), logged(now - 5, "n2")
    assert follower.new([other, first], now, truncated=False) == [other, first]
    assert follower.new([first, first], now + 2000, truncated=False) == [first]
    assert follower.new([other, late, first, first], now + 4000, truncated=False) == [late]
    assert follower.since_ms == now + 4000 - OVERLAP_MS
    follower.new([other], now + 6000, truncated=True)
    assert follower.since_ms == now + 6000


def test_following_does_not_run_ahead_of_the_nodes_clocks() -> None:
    follower = Follower(0)
    follower.new([logged(1000)], 3 * OVERLAP_MS, truncated=False)
    assert follower.since_ms <= 1000


def test_the_bounds_of_grep_are_those_of_the_nodes() -> None:
    from idunno.cli.commands import logs
    from idunno.grep import engine

    assert (logs.CONTEXT.max, logs.LIMIT_MAX) == (engine.CONTEXT_LINES_MAX, engine.LIMIT_MAX)


def test_logs_shows_the_recent_lines_by_time_and_is_grep_with_a_pattern(idunno: Terminal) -> None:
    world = idunno.fake.world
    world.log_lines = [Line("n1", "log", 1, "2026-01-01T10:00:02 b"), Line("n2", "log", 1, "2026-01-01T10:00:01 a")]
    outcome = idunno.ok("logs")
    assert [line[-1] for line in outcome.out.splitlines()] == ["a", "b"]
    assert "--since" in outcome.err
    idunno.ok("logs", "--since", "2026-01-01T00:00:00Z")
    idunno.ok("logs", "-i", "failed", "--node", "n1")
    idunno.ok("grep", "-i", "failed", "--node", "n1")
    recent, since, by_logs, by_grep = world.asked("grep.query")
    assert 600 <= time.time() - recent.since_ms / 1000 < 900
    assert (since.since_ms, by_logs) == (1_767_225_600_000, by_grep)

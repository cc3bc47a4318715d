# `idunno grep`: lines of all nodes' logs, and which nodes did not answer.
from __future__ import annotations

import time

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


def test_the_bounds_of_grep_are_those_of_the_nodes() -> None:
    from idunno.cli.commands import logs
    from idunno.grep import engine

    assert (logs.CONTEXT_MAX, logs.LIMIT_MAX) == (engine.CONTEXT_LINES_MAX, engine.LIMIT_MAX)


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

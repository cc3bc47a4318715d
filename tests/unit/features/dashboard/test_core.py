# The pure parts of the dashboard: keys, history, bars of tasks, events, and who sees what.
from __future__ import annotations

import json

import msgspec
import pytest

from idunno.coordinator.api import Attention
from idunno.features.dashboard.core.keys import COOKIE_S, LINK_S, Signer
from idunno.features.dashboard.core.log_lines import newest
from idunno.features.dashboard.core.snapshot import changes, seen_by
from idunno.features.dashboard.core.task_bars import BARS_MAX, Computed, bars, followed
from idunno.features.dashboard.core.traffic import STEP_S, STEPS, Day, Traffic, fine_charts
from idunno.grep.messages import Line
from idunno.wire.calls import Actor, Role
from tests.browser.scenes import SCENES, snapshot

NOW = 1.8e9


def test_a_key_and_a_cookie_hold_for_their_time_their_purpose_and_their_user():
    users = {"ana": 5, "bob": 5}
    signer = Signer(b"secret", users.get)
    key, cookie, proof = signer.key("ana", 0), signer.cookie("ana", 0), signer.proof("ana")
    assert signer.user_of_key(key, LINK_S - 1) == signer.user_of_cookie(cookie, proof, COOKIE_S - 1) == "ana"
    assert signer.user_of_key(key, LINK_S) is signer.user_of_cookie(cookie, proof, COOKIE_S) is None
    assert signer.user_of_key(cookie, 0) is signer.user_of_cookie(key, proof, 0) is None
    assert signer.user_of_cookie(cookie, "", 0) is signer.user_of_cookie(cookie, signer.proof("bob"), 0) is None
    assert Signer(b"another", users.get).user_of_key(key, 0) is None
    as_bob = f"{signer.key('bob', 0).split('.')[0]}.{key.partition('.')[2]}"
    assert signer.user_of_key(as_bob, 0) is None
    users["ana"] = 6  # somebody else has taken the name
    assert signer.user_of_key(key, 0) is None


@pytest.mark.parametrize("text", ["", "..", "a.b.c", "ä.1.ä", "YW5h.-1.", "/w.ffff.00", "YW5h.ffff.\udc80", "." * 9999])
def test_what_is_not_a_key_signs_nobody_in(text):
    assert Signer(b"secret", lambda name: 0).user_of_key(text, 0) is None


def test_a_day_is_bounded_has_gaps_and_adds_the_other_nodes():
    day = Day()
    for minute in range(1, 3 * 1440 + 1):
        if not 4000 < minute <= 4100:
            day.add(Traffic(60.0, 1, 120, (50, 9)), NOW + minute * 60)
    last = int(NOW // STEP_S) + 3 * STEPS - 1
    day.others[last - 1] = Traffic(600.0, 0, 0, (600,))
    charts = day.charts({last: Traffic(600.0, 5), last - 1: Traffic(1.0, 99)}, (last + 0.9) * STEP_S, (0.001, 0.01))
    assert (len(day.own), charts.rate.count(None)) == (STEPS - 10, 10)
    assert (charts.rate[-3:-1], charts.failed[-2:], charts.batch_rate[-1]) == ([1.0, 2.0], [10, 15], 2.0)
    assert 0.001 < charts.p95[-3] < 0.01
    assert len(msgspec.json.encode(day)) < 10_000


def test_fine_steps_are_bounded_add_up_over_nodes_and_tell_faults_from_bad_requests():
    day = Day()
    for step in range(1, 201):
        day.add(Traffic(10.0, 3, 0, (7,), rejected=2), NOW + 10 * step)
    charts = fine_charts([day.fine, {max(day.fine): Traffic(10.0, 20)}], NOW + 2000, (0.001,))
    assert len(day.fine) <= len(charts.rate) == 90
    assert (charts.rate[-3:], charts.faults[-3:]) == ([1.0, 3.0, None], [1, 21, None])


def test_the_history_of_an_earlier_release_opens():
    day = msgspec.json.decode(b'{"own":{"7":[600.0,2,0,[5],5]},"others":{},"owed":{}}', type=Day)
    assert (day.own[7].requests, day.own[7].faults, day.fine) == (7, 2, {})


@pytest.mark.parametrize(
    ("name", "role"), [("root", Role.ADMIN), ("ana", Role.USER), ("bob", Role.USER), ("", Role.READER)]
)
def test_only_its_owners_and_admins_are_told_why_a_schedule_failed(name, role):
    whole = snapshot(SCENES["calm"], NOW)
    row = msgspec.structs.replace(whole.schedules[0], owner="ana", reason="", last_error="no column age")
    issue = Attention("soon", "It failed", "It has no column age.", "idunno schedule ls", schedule=row.name)
    seen = seen_by(Actor(name, role), msgspec.structs.replace(whole, attention=[issue], schedules=[row]))
    assert ("no column age" in seen.attention[0].why) == (name in ("root", "ana"))


def test_a_new_gateway_counts_from_nothing():
    before = Traffic(0, 2, 0, (10, 5), 15)
    assert Traffic(0, 2, 0, (12, 5), 17).since(before, 1.0).requests == 2
    assert Traffic(0, 0, 0, (3, 0), 3).since(before, 1.0).requests == 3


def test_short_tasks_share_bars_that_are_the_same_whenever_they_are_made():
    attempts = [Computed("j", at, 0, "m", 10, at / 1000, (at + 0.5) / 1000, "") for at in range(2000)]
    attempts += [
        Computed("j", 2000, 0, "m", 10, 1.9, 1.91, "model-failed"),
        Computed("j", 2001, 0, "m", 10, 1.0, None, ""),
    ]
    early = bars("n1", attempts[:1100], 0.0, 1.1)
    *good, failed, running = followed(early, bars("n1", attempts, 0.6, 2.0), 2.0)
    assert (len(good), sum(bar.tasks for bar in good), failed.reason, running.end) == (8, 2000, "model-failed", None)
    assert followed([running, failed], [], 3.0) == [failed]
    assert followed([failed], [], 100.0) == []
    assert len(followed([], (msgspec.structs.replace(failed, task=str(at)) for at in range(5000)), 2.0)) == BARS_MAX


def test_events_hold_only_what_changed_and_lead_to_the_new_snapshot():
    old, new = snapshot(SCENES["calm"], NOW), snapshot(SCENES["two-dead"]._replace(models=2), NOW + 3)
    event, shown = msgspec.to_builtins(changes(old, new)), msgspec.to_builtins(old)
    assert set(event["merge"]["members"][0]) <= {"name", "load", "watches", "models", "gpus"}
    for table, rows in event["merge"].items():
        key = next(iter(shown[table][0]))
        by_key = {row[key]: row for row in shown[table] if row[key] not in event["gone"][table]}
        by_key.update({row[key]: by_key.get(row[key], {}) | row for row in rows})
        assert by_key == {row[key]: row for row in msgspec.to_builtins(getattr(new, table))}
    assert changes(new, new) == {"set": {}, "merge": {}, "gone": {}}
    flipped = msgspec.structs.replace(new.models[0], takes_images=not new.models[0].takes_images)
    (row,) = changes(new, msgspec.structs.replace(new, models=[flipped]))["merge"]["models"]
    assert row.keys() == {"model", "takes_pictures"}  # JSON keys, not attribute names


@pytest.mark.parametrize(
    ("name", "role", "sees"),
    [
        ("", Role.READER, []),
        ("bob", Role.USER, []),
        ("shop", Role.USER, ["requests"]),
        ("ana", Role.USER, ["jobs", "tasks", "differs"]),
        ("eve", Role.READER, ["jobs", "tasks", "requests"]),
        ("root", Role.ADMIN, ["jobs", "tasks", "requests", "differs"]),
    ],
)
def test_who_sees_what(name, role, sees):
    seen = seen_by(Actor(name, role), snapshot(SCENES["calm"], NOW))
    parts = {"jobs": seen.jobs, "tasks": seen.tasks, "requests": seen.requests, "differs": seen.models[1].differs}
    assert [part for part, shown in parts.items() if shown] == sees
    assert any(request.error for request in seen.requests) == (name in ("shop", "root"))


def test_only_admins_learn_the_broker_of_a_stream():
    issue = Attention("now", "Stream s is waiting", "There is no broker.", "idunno stream ls", stream="s")
    whole = msgspec.structs.replace(snapshot(SCENES["calm"], NOW), attention=[issue])
    assert b"no broker" not in msgspec.json.encode(seen_by(Actor("", Role.READER), whole))
    assert b"no broker" not in msgspec.json.encode(seen_by(Actor("ana", Role.READER), whole))
    assert msgspec.json.encode(seen_by(Actor("root", Role.ADMIN), whole)).count(b"no broker") == 2


def test_log_lines_come_newest_first_in_words():
    def line(node, second):
        fields = {
            "time": f"2026-01-01T00:00:0{second}.000Z",
            "level": "info",
            "node": node,
            "part": "p",
            "text": "t",
            "a": 1,
        }
        return Line(node, "node.jsonl", 1, json.dumps(fields))

    shown = newest([line("n1", 1), Line("n1", "node.jsonl", 2, "[cut"), line("n2", 2)])
    assert [(one.node, one.text) for one in shown] == [("n2", "p: t a=1"), ("n1", "p: t a=1"), ("n1", "[cut")]

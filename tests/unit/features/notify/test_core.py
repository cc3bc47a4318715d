"""Damping, bounds and the text of messages."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.consensus.core.messages import PAYLOAD_BYTES_MAX
from idunno.coordinator.api import Attention
from idunno.features.notify.core import damping, messages
from idunno.features.notify.core.outbox import Outbox
from idunno.membership.core.messages import MemberView
from idunno.node.services.attention import KINDS

DEAD = Attention("now", "m fails", "row 4711", "idunno explain m", model="m", kind="model-failing")
STOPPED = MemberView("2", "n2", "", "stopped", 0, 1, 0, "")


def seen(*problems, members=(), is_complete=True, now_ms=0):
    return damping.Situation(members, {"1"}, problems, is_complete, now_ms)


def after(*phases):
    damper, outbox = damping.Damper(), Outbox()
    for seconds, situation in phases:
        for _ in range(seconds):
            outbox = damper.tick(outbox, situation, "")
    return outbox


def states(*phases):
    return [event.state for event in after(*phases).unsent]


def test_short_problems_are_reported_only_if_they_keep_returning():
    assert states(*[(3, seen(DEAD)), (60, seen())] * 5) == []
    assert states(*[(3, seen(DEAD)), (10, seen())] * 5) == ["open"]


def test_a_setting_that_is_corrected_soon_sends_nothing():
    typo = seen(replace(DEAD, kind="model-settings", level="soon"))
    assert states((60, typo), (60, seen())) == []
    assert states((100, typo), (60, seen())) == ["open", "closed"]


def test_flapping_is_damped_and_forgotten():
    flapping = [(10, seen(DEAD)), (50, seen())] * 30
    assert states(*flapping) == ["open", "closed", "open", "closed", "open"]
    assert states(*flapping, (4000, seen()), *flapping[:2])[5:] == ["closed", "open", "closed"]


def test_nothing_closes_for_lack_of_knowledge():
    assert states((10, seen(DEAD)), (100, seen(is_complete=False))) == ["open"]
    assert states((10, seen(replace(DEAD, node="n2"))), (100, seen(members=[STOPPED]))) == ["open"]


def test_a_failing_model_gets_no_all_clear_while_it_does_not_load():
    unloadable = seen()
    unloadable.may_serve = lambda model: False
    assert states((10, seen(DEAD)), (100, unloadable)) == ["open"]


def test_a_failing_model_gets_no_all_clear_while_a_gateway_may_be_restarting():
    assert states((10, seen(DEAD)), (100, seen(members=[STOPPED]))) == ["open"]
    assert states((10, seen(DEAD)), (100, seen(members=[STOPPED], now_ms=600_000))) == ["open", "closed"]


def test_a_problem_is_sent_again_only_when_it_becomes_urgent():
    soon = replace(DEAD, level="soon")
    phases = [(10, seen(one)) for one in (soon, replace(soon, title="other"), DEAD, soon, DEAD)]
    assert [event.level for event in after(*phases).unsent] == ["soon", "now"]


def test_only_a_crashed_voter_makes_a_missing_leader_urgent():
    learner = replace(STOPPED, state="failed")
    assert seen(members=[replace(learner, node="1")]).quorum_wait_s < seen(members=[learner]).quorum_wait_s


def test_a_restart_excuses_missing_workers_but_no_failing_model():
    few = replace(DEAD, kind="model-workers")
    assert states((100, seen(few, members=[STOPPED])), (30, seen(few))) == []
    assert states((10, seen(few))) == states((10, seen(DEAD, members=[STOPPED]))) == ["open"]
    assert states((10, seen(few, members=[STOPPED], now_ms=600_000))) == ["open"]
    assert set(damping.CAUSED_BY_RESTARTS) <= KINDS.keys()


@settings(max_examples=25)
@given(st.lists(st.tuples(st.integers(1, 40), st.sets(st.sampled_from("ab")), st.booleans()), max_size=10))
def test_each_opening_gets_one_closing(history):
    phases = [(s, seen(*(replace(DEAD, model=m) for m in models), is_complete=known)) for s, models, known in history]
    outbox = after(*phases, (200, seen()))
    for model in "ab":
        found = [event.state for event in outbox.unsent if event.subject == model]
        assert found == ["open", "closed"] * (len(found) // 2)


def test_a_flood_fits_into_a_log_entry_and_a_chat_message():
    flood = seen(*(replace(DEAD, model=f"{n:063}", node="n" * 63, title="t" * 300) for n in range(500)))
    assert len(msgspec.json.encode(after((10, flood)))) < PAYLOAD_BYTES_MAX
    outbox = after((10, flood), (20, seen()))
    assert len(outbox.unsent) == outbox.dropped == damping.EVENTS_MAX
    assert len(messages.message("c" * 32, "n" * 63, outbox.unsent, outbox.dropped)["text"]) < 2000


def test_text_stays_text_and_the_reason_stays_at_home():
    problem = replace(DEAD, title="```\n@all <!here> <http://a.test|b> &lt; \x1b[2J")
    body = messages.message("c", "n1", after((10, seen(problem))).unsent)
    assert not set(body["text"]) & set("@<>&\x1b")
    assert body["text"].count("`") == 6
    assert b"4711" not in msgspec.json.encode(body)


@pytest.mark.parametrize(
    ("url", "label"),
    [
        ("HTTPS://u:pw@token.Chat.test:8/token?token", "chat.test"),
        ("http://[::1]/x", "webhook"),
        ("slack://a.bc/d", "slack"),
    ],
)
def test_a_name_has_no_secret_part(url, label):
    assert messages.label_of(url) == label


@pytest.mark.parametrize(
    "url",
    ["token", "http:///token", "http://a:token/", "http://[token", "http://a/token\nhttp://b", "a://" + "token" * 900],
)
def test_a_bad_url_is_refused_but_not_quoted(url):
    with pytest.raises(InvalidArgument) as error:
        messages.label_of(url)
    assert "token" not in str(error.value)

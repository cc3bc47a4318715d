# What `idunno status` says when not all is well: every state has its words.
from __future__ import annotations

import pytest
from msgspec.structs import replace

from idunno.base.errors import WHEN_LOST
from idunno.coordinator.api import StatusResponse
from idunno.coordinator.state_machine.schema.records import Pause
from idunno.node.services.status_report import LeaderView, StatusInputs, status
from tests.support.status import record, seen


def test_all_is_well() -> None:
    answer = status(seen(record(1), record(2), record(3), record(4, voter=False)))
    assert (answer.healthy, answer.why, answer.degraded, answer.problem) == (True, "", "", "")
    assert (answer.scheduler, answer.term, answer.machine_version) == ("n1", 7, 2)
    assert (answer.voters, answer.learners, answer.lag) == (["n1", "n2", "n3"], ["n4"], {"n2": 0, "n3": 12})


def test_corrupt_blocks_are_only_a_warning() -> None:
    told = LeaderView(0, {}, recovering=False, waiting=0, blocks_rotten={"n3": 2, "n2": 1})
    answer = status(replace(seen(record(1), record(2), record(3)), leader_view=told))
    assert (answer.healthy, answer.blocks_rotten) == (True, {"n2": 1, "n3": 2})
    assert [text.partition(" or unreadable")[0] for text in answer.warnings] == [
        "n2 found 1 block corrupt",
        "n3 found 2 blocks corrupt",
    ]


def test_a_pause_is_told_while_it_holds_and_is_no_illness() -> None:
    paused = replace(record(2), pause=Pause("root", 0, 5_000))
    answer = status(replace(seen(record(1), paused, record(3)), now_ms=4_999))
    by = "by root since 1970-01-01T00:00:00.000Z, until 1970-01-01T00:00:05.000Z"
    assert (answer.healthy, answer.paused) == (True, {"n2": by})
    assert status(replace(seen(record(1), paused, record(3)), now_ms=5_000)).paused == {}


def three_of_four() -> StatusInputs:
    return seen(record(1), record(2), record(3), record(4, "failed"))


WAITS = "it has just started, and 1 of 3 voters"


@pytest.mark.parametrize(
    ("what", "words"),
    [
        (three_of_four(), "degraded: new data gets only 3 of 4 copies: n4 failed"),
        (three_of_four(), "1 member is failed: n4"),
        (
            seen(record(1), record(2, "failed"), record(3, "failed"), leader=None),
            f"no quorum: 1 of 3 voters are active, 2 are needed; start the others; {WHEN_LOST}",
        ),
        (seen(record(1), record(2), record(3), leader=None), "no scheduler is elected yet"),
        (seen(record(1)), "there is only one voter"),
        (replace(three_of_four(), stopped_applying=WAITS), f"this node does not take part in consensus: {WAITS}"),
        (replace(three_of_four(), leader_view=LeaderView(0, {}, True, 0)), "recovering: the new scheduler"),
        (replace(three_of_four(), leader_view=LeaderView(5, {}, False, 0)), "5 block copies are missing"),
        (replace(three_of_four(), models={"failed": 1}), "1 model has failed; see `idunno models`"),
    ],
)
def test_what_is_wrong_is_said(what: StatusInputs, words: str) -> None:
    answer: StatusResponse = status(what)
    assert not answer.healthy
    assert words in answer.why


def test_a_lost_quorum_is_said_first() -> None:
    assert status(seen(record(1), record(2, "failed"), record(3, "failed"), leader=None)).why.startswith("no quorum")


def test_a_worker_that_gets_no_tasks_is_a_warning_with_its_reason() -> None:
    told = LeaderView(0, {}, recovering=False, waiting=0, set_aside={"n2": "gets no tasks of digits: no memory"})
    answer = status(replace(seen(record(1), record(2), record(3)), leader_view=told))
    assert (answer.healthy, answer.set_aside) == (True, {"n2": "gets no tasks of digits: no memory"})
    assert answer.warnings == ["n2 gets no tasks of digits: no memory"]


def test_a_compiled_model_that_differed_from_its_library_is_a_warning() -> None:
    told = LeaderView(0, {}, recovering=False, waiting=0, mismatched={"n2": ["churn"]})
    answer = status(replace(seen(record(1), record(2), record(3)), leader_view=told))
    assert (answer.healthy, answer.mismatched) == (True, {"n2": ["churn"]})
    assert answer.warnings[0].startswith("n2 turned off the compiled form of churn")

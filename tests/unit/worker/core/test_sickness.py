"""Which processes are replaced, and how often."""

import pytest

from idunno.ipc.activity import Symptom
from idunno.worker.core.sickness import CRASHES_S, Crashes, Sickness

SICK, UNPROVED = Symptom(20, route="POST /a"), Symptom(20, route="POST /a", is_proved=False)


def test_only_a_lasting_and_proved_symptom_replaces_its_process():
    others = {"well": [], "brief": [Symptom(19, 500)], "unproved": [UNPROVED]}
    assert Sickness().next_to_replace(others, 0) is None
    assert Sickness().next_to_replace(others | {"sick": [SICK]}, 0) == ("sick", SICK)


def test_after_one_sick_process_others_need_no_proof_on_its_route():
    sickness = Sickness()
    sickness.on_replaced("first", SICK, ["first", "second"], 0)
    assert sickness.next_to_replace({"second": [Symptom(0, route="POST /a", is_proved=False)]}, 1)
    assert sickness.next_to_replace({"heir": [UNPROVED]}, 30)
    assert not sickness.next_to_replace({"heir": [Symptom(99, route="GET /b", is_proved=False)]}, 99)


@pytest.mark.parametrize(("loads", "expected"), [(True, [0, 20, 60, 110]), (False, [0, 5, 15, 35, 55, 75, 95, 115])])
def test_replacements_back_off(loads, expected):
    sickness, tries = Sickness(), []
    for second in range(120):
        process = len(tries) * loads
        if sickness.next_to_replace({process: [SICK]}, second):
            tries.append(second)
            if loads:
                sickness.on_replaced(process, SICK, [process], second)
            else:
                sickness.on_not_replaced(second)
    assert tries == expected


def test_crashes_are_frequent_until_they_are_old_or_of_another_version():
    crashes = Crashes(1)
    crashes.update(1, 2, 0)
    assert not crashes.are_frequent(0)
    crashes.update(1, 3, 60)
    assert (crashes.are_frequent(60), crashes.are_frequent(CRASHES_S)) == (True, False)
    crashes.update(2, 4, 63)
    assert not crashes.are_frequent(63)

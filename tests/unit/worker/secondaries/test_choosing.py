"""Which node becomes a secondary."""

from idunno.worker.secondaries.choosing import BACK_OFF_MAX_S, BACK_OFF_S, Candidate, Chooser

A, B = Candidate("a", "a"), Candidate("b", "b")


def test_another_zone_is_preferred_unless_it_is_far_or_paused():
    zoned = B._replace(is_in_other_zone=True, volumes=5)
    assert Chooser().choose([A, zoned], 0).node == "b"
    assert Chooser().choose([A, zoned._replace(round_trip_s=0.02)], 0).node == "a"
    assert Chooser().choose([A, zoned._replace(is_paused=True)], 0).node == "a"
    assert Chooser().choose([A, zoned], 0, target="a").node == "a"


def test_no_near_worker_is_an_obstacle():
    for candidates in ([], [A._replace(round_trip_s=0.02)]):
        choice = Chooser().choose(candidates, 0)
        assert (choice.node, choice.is_obstructed) == (None, True)


def test_a_node_that_keeps_failing_is_tried_ever_less_often():
    chooser = Chooser()
    chooser.on_failed("a", "full", 0)
    assert chooser.choose([A], 0) == (None, "full", False)
    assert chooser.choose([A], BACK_OFF_S).node == "a"
    assert chooser.choose([A, B], BACK_OFF_S).node == "b"
    chooser.on_failed("a", "full", 10)
    assert chooser.choose([A], 10 + BACK_OFF_S) == (None, "full", True)
    chooser.on_failed("a", "full", later_s := 2 * BACK_OFF_MAX_S)
    assert chooser.choose([A], later_s + BACK_OFF_S).node == "a"

# Findings about lost packets and long round trips.
from itertools import permutations

from idunno.features.doctor.core.packets import of_own_link, of_packets, of_round_trips, to_measure
from idunno.network.trials import Trial
from tests.unit.features.doctor.support import faults


def trials_of(nodes, is_bad, **fault):
    return {way: Trial(interface=f"eth-{way[0]}", **(fault if is_bad(*way) else {})) for way in permutations(nodes, 2)}


def found(trials, mtu=1420):
    return faults(of_packets(trials, dict.fromkeys(to_measure(trials), mtu)))


def test_one_bad_node_of_a_hundred_is_one_finding_and_two_searches():
    trials = trials_of([f"n{number}" for number in range(100)], lambda *way: "n7" in way, loses_large=True)
    assert [way.index("n7") for way in to_measure(trials)] in ([0, 1], [1, 0])
    (one,) = found(trials)
    assert (one.level, one.node) == ("problem", "n7")
    assert "`ip link set eth-n7 mtu 1420` on n7" in one.next
    assert "tcp_mtu_probing=1" in one.next


def test_a_loss_in_one_direction_names_it():
    (one,) = found(trials_of("abc", lambda source, target: target == "c", loses_large=True))
    assert one.text == "the MTU is 1420: larger packets are lost from a, b to it, so transfers hang"
    assert "eth-c" in one.next


def test_a_single_bad_link_is_blamed_on_neither_end():
    (one,) = found(trials_of("abc", lambda *way: "a" not in way, loses_large=True))
    assert (one.node, "between b and c" in one.text) == ("", True)


def test_between_two_sites_the_smaller_one_is_named():
    trials = trials_of("abcde", lambda source, target: (source in "de") != (target in "de"), loses_large=True)
    assert sorted(one.node for one in found(trials)) == ["d", "e"]


def test_a_loss_that_the_search_does_not_confirm_is_no_finding():
    assert found(trials_of("abc", lambda *way: "c" in way, loses_large=True), mtu=0) == []


def test_probing_helps_only_on_all_senders_and_not_with_a_tiny_mtu():
    trials = trials_of("abc", lambda *way: "c" in way, loses_large=True, has_probing=True)
    assert [one.level for one in found(trials)] == ["warning"]
    assert [(one.level, "probing" in one.next) for one in found(trials, mtu=1000)] == [("problem", False)]
    assert [one.level for one in found(trials | {("a", "c"): Trial(loses_large=True)})] == ["problem"]


def test_a_users_own_link_has_its_remedy_on_that_machine():
    assert of_own_link("a", Trial()) == []
    (one,) = of_own_link("a", Trial(loses_large=True, mtu=1280, interface="wg0"))
    assert "`ip link set wg0 mtu 1280` on this machine" in one.next


def test_a_long_round_trip_is_a_warning_with_its_figure():
    assert faults(of_round_trips(trials_of("abc", lambda *way: "c" in way, round_trip_ms=340))) == []
    (one,) = of_round_trips(trials_of("abc", lambda *way: "c" in way, round_trip_ms=600))
    assert (one.level, one.node, "600 ms" in one.text) == ("warning", "c", True)

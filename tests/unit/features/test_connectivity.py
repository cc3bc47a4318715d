"""Which nodes are blamed for broken links, and whether the cluster goes on without them."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.features.connectivity.core import blame, may_fail


def blamed(links, alive, *, before="", leader="a"):
    return "".join(sorted(blame([tuple(link) for link in links.split()], alive=alive, before=before, leader=leader)))


@pytest.mark.parametrize(
    ("links", "alive", "expected"),
    [
        ("bc", 3, "c"),  # its own report is stuck
        ("ca cb", 3, "c"),  # only it has reported
        ("ab ac", 3, "a"),  # the leader
        ("cd ce cf cg ch", 100, "c"),
        ("bc bd", 7, "cd"),  # the other witnesses of b have passed
        ("ab ba", 3, "b"),  # one pair: the leader stays
        ("ac ad ae bc bd be ca da", 5, "ab"),  # two sites
    ],
)
def test_the_likely_end_of_each_link_is_blamed(links, alive, expected):
    assert blamed(links, alive) == expected


def test_the_blame_for_one_pair_does_not_move_with_later_reports():
    assert blamed("cb", 3) == "b"
    assert blamed("cb bc", 3, before="b") == blamed("bc", 3, before="b") == "b"


@given(st.lists(st.sampled_from(list(itertools.permutations("abcdefg", 2)))))
def test_every_link_has_a_blamed_end_whatever_the_order_of_the_reports(links):
    found = blame(links, alive=7, before=(), leader="a")
    assert all(prober in found or peer in found for prober, peer in links)
    assert all(found.values())
    assert blame(reversed(links), alive=7, before=(), leader="a") == found


@pytest.mark.parametrize(
    ("nodes", "alive", "size", "expected"),
    [("a", 3, 3, True), ("a", 2, 2, False), ("a", 2, 3, False), ("ab", 4, 4, False), ("ab", 5, 5, True)],
)
def test_only_a_minority_fails_and_two_nodes_stay(nodes, alive, size, expected):
    assert may_fail(nodes, alive=alive, size=size) is expected

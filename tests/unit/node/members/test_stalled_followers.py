# Who answers and does not sync the log is failed after a while, and comes back when it has the log.
from __future__ import annotations

from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.driver import FollowerView
from idunno.membership.core.events import MemberView
from idunno.node.members.stalled_followers import STILL_S, StalledFollowers

NODE = NodeId("n2")


class World:
    def __init__(self) -> None:
        self.state, self.match, self.commit, self.now_s, self.term = "active", 5, 5, 100.0, 1
        self.installing, self.deferred = False, 0
        self.standstill = StalledFollowers(
            self._view, self._followers, lambda: (Term(self.term), Index(self.commit)), lambda: self.now_s
        )

    def _view(self) -> list[MemberView]:
        return [MemberView(NODE, "n2", "h:2", self.state, 1, 3, 0, "")]

    def _followers(self) -> dict[NodeId, FollowerView]:
        return {NODE: FollowerView(Index(self.match), 0, installing=self.installing, deferred=self.deferred)}

    def after(self, seconds: float) -> str:
        """What is said of it then; it is looked at twice a second."""
        end_s = self.now_s + seconds
        while True:
            self.now_s = min(self.now_s + 0.5, end_s)
            [member] = self.standstill.view()
            if self.now_s == end_s:
                return member.state


def test_a_busy_follower_is_active_though_it_is_always_behind() -> None:
    world = World()
    assert world.after(0) == "active"
    for _ in range(100):
        world.match, world.commit = world.match + 1, world.commit + 1000
        assert world.after(STILL_S - 1) == "active"


def test_one_that_syncs_nothing_is_failed_until_it_has_the_log() -> None:
    world = World()
    assert world.after(60) == "active"  # it has all there is
    world.commit = 9
    assert world.after(STILL_S - 1) == "active"
    assert world.after(1) == "failed"
    assert world.after(3600) == "failed"
    world.match = 8  # the disk answers again
    assert world.after(0.5) == "suspicious"  # no verdict yet
    world.match = 9
    assert world.after(0.5) == "active"


def test_one_that_comes_back_is_said_to_when_it_has_caught_up() -> None:
    world = World()
    world.state, world.commit = "failed", 50
    assert world.after(3600) == "failed"
    world.state = "active"
    assert world.after(0) == "active"
    assert world.after(0.5) == "suspicious"
    world.match, world.commit = 50, 70
    assert world.after(0.5) == "active"


def test_a_new_term_and_a_pause_of_the_leader_accuse_nobody() -> None:
    world = World()
    world.commit = 50
    assert world.after(9) == "suspicious"
    world.term, world.match = 2, 0
    assert world.after(9) == "suspicious"
    world.now_s += 60
    assert world.after(9) == "suspicious"
    assert world.after(2) == "failed"


def test_one_that_is_sent_a_snapshot_for_long_has_no_bad_disk() -> None:
    world = World()
    world.commit, world.installing = 9, True
    assert world.after(STILL_S + 1) == "failed"  # no write is to wait for it
    assert "is receiving a snapshot" in world.standstill.view()[0].reason


def test_a_learner_that_only_waits_for_its_turn_is_active() -> None:
    world = World()
    world.commit, world.deferred = 9, 4
    assert world.after(2) == "active"

# Whole clusters of cores under loss, duplication, reordering, partitions, crashes and restarts; and
# planted mistakes.
from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from idunno.base.ids import NodeId
from idunno.consensus.core.config import RaftConfig
from idunno.consensus.core.messages import APPEND_BYTES_MAX, Append
from idunno.consensus.core.raft import Raft
from tests.support.seeds import SHARE, seeds
from tests.unit.consensus.core.support import CommitsOldTerms
from tests.unit.consensus.world import CONFIG, World


def storm(
    seed: int,
    *,
    maker: Callable[..., Raft] = Raft,
    sync_first: bool = True,
    ms: int = 20_000,
    config: RaftConfig = CONFIG,
    changes: float = 0.0,
    snapshots: float = 0.0,
) -> World:
    """`ms` of everything at once, then peace; the world checks as it goes. `changes` of voters and
    `snapshots` by chance."""
    rng = random.Random(seed ^ 0x5EED)
    world = World(
        rng.choice([3, 3, 5]) if not changes else rng.choice([1, 3, 4]),
        seed,
        learners=rng.choice([0, 1]) if not changes else rng.choice([1, 2]),
        loss=rng.choice([0.0, 0.02, 0.1, 0.2]),
        maker=maker,
        sync_first=sync_first,
        sync_ms=rng.choice([2, 30, 200]),
        config=config,
    )
    proposed, end = 0, world.now_ms + ms
    while world.now_ms < end:
        world.run(rng.randint(5, 120))
        for name in world.up():
            if world.core(name).is_leader:
                proposed += world.propose(name, b"%d" % proposed)
        dice = rng.random()
        names = sorted(world.nodes)
        if rng.random() < changes:
            for name in world.up():
                world.change_voters(name, world.core(name).voters ^ {rng.choice(names)})
        if rng.random() < snapshots:
            taker = rng.choice(names)
            if world.nodes[taker].core is not None and world.core(taker).commit > 0:
                world.take_snapshot(taker, rng.choice([0, 0, 3, 30]))
        if dice < 0.03:
            rng.shuffle(names)
            at = rng.randint(1, len(names) - 1)
            world.split(names[:at], names[at:])
        elif dice < 0.04:  # one way only
            a, b = rng.sample(names, 2)
            world.cut |= {(a, b)}
        elif dice < 0.08:
            world.heal()
        elif dice < 0.11:
            world.crash(rng.choice(names))
            world.count("crashes")
        elif dice < 0.17:
            down = [name for name in names if world.nodes[name].core is None]
            if down:
                world.start(rng.choice(down))
                world.count("restarts")
        elif dice < 0.18:  # power loss everywhere
            for name in names:
                world.crash(name)
            for name in names:
                world.start(name)
            world.count("power losses")
    world.heal()
    world.loss = 0.0
    for name in world.nodes:
        if world.nodes[name].core is None:
            world.start(name)
    world.run(5_000)  # a leader without its majority has noticed, a higher term has been heard of
    assert world.propose(world.elect(), b"last")
    world.run_until(lambda: world.chosen[-1].payload == b"last", 2_000)
    target = len(world.chosen)
    world.run_until(lambda: all(len(node.applied) >= target for node in world.nodes.values()))
    world.run(3_000)
    world.check()
    return world


@pytest.mark.slow
def test_what_was_applied_anywhere_stays_so_everywhere_whatever_happens() -> None:
    dose: dict[str, int] = {}
    entries = 0
    for seed in seeds(150):
        world = storm(seed)
        entries += len(world.chosen)
        for what, count in world.dose.items():
            dose[what] = dose.get(what, 0) + count
    # The storm must be one: every kind of fault often, and progress nevertheless.
    assert entries > 10_000 * SHARE, entries
    assert dose["leaders"] >= 300 * SHARE, dose
    for what in ("partitions", "crashes", "restarts", "power losses", "unsynced lost"):
        assert dose[what] >= 100 * SHARE, dose


@pytest.mark.slow
def test_so_it_stays_while_voters_come_and_go_and_logs_are_cut() -> None:
    dose: dict[str, int] = {}
    entries = 0
    for seed in seeds(100):
        world = storm(seed, changes=0.05, snapshots=0.05)
        entries += len(world.chosen)
        for what, count in world.dose.items():
            dose[what] = dose.get(what, 0) + count
    assert entries > 5_000 * SHARE, entries
    assert dose["installed"] >= 60 * SHARE, dose
    for what in ("leaders", "snapshots", "changes of voters", "partitions", "crashes", "unsynced lost"):
        assert dose[what] >= 100 * SHARE, dose


def test_a_run_is_its_seed() -> None:
    first, second = storm(7, ms=5_000, changes=0.1, snapshots=0.1), storm(7, ms=5_000, changes=0.1, snapshots=0.1)
    assert first.sent == second.sent
    assert first.chosen == second.chosen


class VotesForAnybody(Raft):
    """Planted: forgets whom it voted for."""

    def _asked_for_vote(self, sender: NodeId, request: object) -> None:
        self.voted_for = None
        super()._asked_for_vote(sender, request)  # type: ignore[arg-type]


class IgnoresTheLog(Raft):
    """Planted: votes for a candidate whose log lacks what it has itself."""

    def _asked_for_vote(self, sender: NodeId, request: object) -> None:
        real, self.terms = self.terms, type(self.terms)()
        try:
            super()._asked_for_vote(sender, request)  # type: ignore[arg-type]
        finally:
            self.terms = real


def figure_3_7(maker: type[Raft]) -> World:
    """The thesis's figure 3.7: an entry of an old term reaches a majority, and may still be
    replaced."""
    world = World(5, 1, maker=maker)
    a = world.elect()
    world.run(1_000)
    b, c, d, x = (name for name in world.nodes if name != a)
    world.split([a, b], [c, d, x])
    big = bytes(APPEND_BYTES_MAX)  # fills an append, so that what follows travels in another
    assert world.propose(a, big)
    assert world.propose(a, b"behind")
    world.run_until(lambda: world.nodes[b].store.entries[-1].payload == b"behind")
    world.crash(a)
    world.swallows = lambda sender, message: sender in (c, d, x) and isinstance(message, Append)
    world.run_until(lambda: any(world.core(name).is_leader for name in (c, d, x)))
    e = next(name for name in (c, d, x) if world.core(name).is_leader)
    term = world.core(e).term
    world.run_until(lambda: world.nodes[e].store.entries[-1].term == term)  # its no-op is synced here, and nowhere else
    world.crash(e)
    world.heal()
    world.start(a)
    world.swallows = lambda _, message: isinstance(message, Append) and any(n.term > term for n in message.entries)
    rest = [name for name in (c, d, x) if name != e]
    world.run_until(lambda: all(len(world.nodes[n].store.entries) >= 3 for n in rest))  # a majority holds the old entry
    world.run(100)
    world.crash(a)
    world.crash(b)
    world.swallows = lambda sender, message: False
    world.start(e)
    assert world.elect() == e  # its log ends in a later term
    world.run(1_000)
    return world


def test_an_old_terms_entry_on_a_majority_is_not_committed_yet() -> None:
    world = figure_3_7(Raft)
    assert all(len(entry.payload) < 100 for entry in world.chosen)


def test_committing_it_by_counting_is_seen() -> None:
    with pytest.raises(AssertionError, match=r"applies|is committed|was applied"):
        figure_3_7(CommitsOldTerms)


def seen(**mistake: object) -> bool:
    for seed in range(60):
        try:
            storm(seed, **mistake)  # type: ignore[arg-type]
        except AssertionError:
            return True
        except TimeoutError:
            continue  # a mistake may also stop progress; that is not what is looked for here
    return False


def test_two_votes_in_one_term_are_seen() -> None:
    assert seen(
        maker=VotesForAnybody, config=RaftConfig(election_spread_ms=1, lost_leader_spread_ms=1)
    )  # many candidates


def test_a_vote_for_a_shorter_log_is_seen() -> None:
    assert seen(maker=IgnoresTheLog)


def test_an_acknowledgement_before_the_sync_is_seen() -> None:
    assert seen(sync_first=False)

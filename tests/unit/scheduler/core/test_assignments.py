"""Who loads a new version first: one worker, so that the old version goes on serving on the
others."""

from __future__ import annotations

from msgspec.structs import replace

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import Configured, ModelRecord, WorkerRecord
from idunno.scheduler.core.placement.assignments import Assigned, Rank


class World:
    """Workers of a version that nobody has loaded yet."""

    def __init__(self, roomy: str = "", busy: str = "", silent: str = "") -> None:
        self.states = dict.fromkeys("abcd", "assigned")
        self.roomy, self.busy, self.silent = roomy, busy, silent
        self.assigned = Assigned([], self.rank)

    def rank(self, node: NodeId, model: str, version: int) -> Rank:
        return Rank(node in self.silent, node not in self.roomy, int(node in self.busy))

    def may_load(self, **states: str) -> str:
        """The workers that are told to load, after some have got other states."""
        self.states |= states
        workers = tuple(WorkerRecord(NodeId(node), state, 7) for node, state in self.states.items())
        failures = tuple(f"{node}: no" for node, state in self.states.items() if state == "failed")
        record = ModelRecord("m", 2, "ann", "onnx", (), 0, 0, 1000, 0, 0, "undeployed", 7, "r", workers, failures)
        self.assigned.changed("m", [record])
        told = {node: self.assigned.of(NodeId(node))[1] for node in self.states}
        return "".join(node for node, assignments in told.items() if assignments and assignments[0].load)


def test_one_worker_loads_a_new_version_first_and_all_may_when_its_signature_is_there() -> None:
    world = World(roomy="abcd")
    assert world.may_load() == "a"
    assert world.may_load(a="ready") == "abcd"


def test_the_first_one_has_room_and_little_to_do_and_is_awake() -> None:
    assert World(roomy="cd", busy="c").may_load() == "d"
    assert World(roomy="abcd", silent="ab").may_load() == "c"


def test_another_goes_on_when_the_first_one_fails_all_with_room_together_the_others_one_by_one() -> None:
    assert [(world := World(roomy="bcd", busy="cd")).may_load(), world.may_load(b="failed")] == ["b", "cd"]
    world = World()
    assert [world.may_load(), world.may_load(a="failed"), world.may_load(b="failed")] == ["a", "b", "c"]


def test_the_first_one_stays_the_first_while_it_loads_whatever_changes() -> None:
    world = World(roomy="abcd")
    assert world.may_load() == "a"
    world.busy, world.roomy = "a", "bcd"
    assert world.may_load() == "a"


def test_a_worker_hears_of_it_when_its_turn_comes() -> None:
    world = World(roomy="abcd")
    world.may_load()
    before = world.assigned.of(NodeId("b"))[0]
    world.may_load(a="ready")
    assert world.assigned.of(NodeId("b"))[0] != before


def test_a_version_that_is_to_replace_another_is_untried_until_a_worker_is_ready() -> None:
    def record(version: int, first: str) -> ModelRecord:
        workers = WorkerRecord(NodeId("a"), first, 7), WorkerRecord(NodeId("b"), "assigned", 7)
        return ModelRecord("m", version, "ann", "onnx", (), 0, 0, 1000, 0, 0, "undeployed", 7, "r", workers)

    for first, untried in (("assigned", [1]), ("failed", [1]), ("ready", [])):
        told = Assigned([record(2, "assigned"), record(1, first)]).of(NodeId("b"))[1]
        assert [one.version for one in told if one.is_untried] == untried


def held(version):
    workers = WorkerRecord(NodeId("a"), "ready", 7), WorkerRecord(NodeId("b"), "assigned", 7)
    return ModelRecord("m", version, "ann", "onnx", (), 0, 0, 1000, 0, 0, "deployed", 7, "r", workers)


def test_only_the_pending_version_replaces_the_serving_one_and_its_workers_hear_of_each_change() -> None:
    for node in map(NodeId, "ab"):
        records = [held(2), held(1), held(3)]
        told = [Assigned(records, pending=lambda _, at=version: at).of(node) for version in (0, 1, 3)]
        assert [[one.replaces for one in sent] for _, sent in told] == [[0, 0, 0], [2, 0, 0], [0, 0, 2]]
        assert len({mark for mark, _ in told}) == 3


def test_the_mark_follows_sleep_after_and_is_that_of_the_last_release_without_it() -> None:
    assigned, told = Assigned([]), []
    for seconds in (0, 60, 900, 0):
        assigned.changed("m", [replace(held(1), configured=Configured(sleep_after=seconds))])
        mark, [assignment] = assigned.of(NodeId("a"))
        assert assignment.sleep_after_s == seconds
        told.append(mark)
    assert len(set(told)) == 3
    assert told[0] == told[3] == 119_660_978_710_484

from __future__ import annotations

import msgspec
import pytest

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.commands import Assign, Unassign
from idunno.coordinator.state_machine.schema.records import ModelRecord, NodeRecord, WorkerRecord
from idunno.scheduler.core.placement.failed_setups import PAUSE_FIRST_MS, PAUSE_MAX_MS, FailedSetups
from idunno.scheduler.core.placement.holders import changes, eligible, first_workers, workers_wanted

N = [NodeId(f"n{i}") for i in range(8)]


def node(n: int, presence: str = "present") -> NodeRecord:
    return NodeRecord(node=N[n], name=N[n], address="h:1", fingerprint=b"", presence=presence)


def model(
    workers: str, *, state: str = "deployed", wanted: int = 0, workers_min: int = 0, workers_max: int = 0
) -> ModelRecord:
    """`workers`: like "1r 2a 3f", r ready, a assigned, f failed."""
    word = {"r": "ready", "a": "assigned", "f": "failed"}
    rows = tuple(WorkerRecord(N[int(w[0])], word[w[1]], 0, "no memory" if w[1] == "f" else "") for w in workers.split())
    return ModelRecord(
        model="digits",
        version=2,
        owner="ann",
        runtime="onnx",
        files=(),
        workers_wanted=wanted,
        batch_size=0,
        weight=1000,
        workers_min=workers_min,
        workers_max=workers_max,
        state=state,
        created_ms=0,
        request="r",
        workers=rows,
    )


def moves(
    record: ModelRecord,
    able: list[int],
    present: list[int],
    load: dict[int, int] | None = None,
    retried: tuple[int, ...] = (),
    paused: tuple[int, ...] = (),
    zones: str = "",
) -> str:
    zone = dict(zip(N, zones, strict=False)).get
    loads = {N[i]: c for i, c in (load or {}).items()}
    again = {N[i] for i in retried}
    found = changes(
        record, [N[i] for i in able], {N[i] for i in present}, loads, lambda n: n, zone, again, {N[i] for i in paused}
    )
    assert all(c.reason and c.version == 2 for c in found)
    return " ".join(("+" if isinstance(c, Assign) else "-") + c.node[1] for c in found)


@pytest.mark.parametrize(
    ("present", "setting", "expected"),
    [
        (5, "auto", "n1 n2 n3 n4"),  # n0 is the scheduler
        (4, "auto", "n1 n2 n3 n0"),
        (1, "auto", "n0"),
        (1, "never", ""),
        (3, "never", "n1 n2"),
        (6, "always", "n1 n2 n3 n4 n5 n0"),
    ],
)
def test_who_may_work(present: int, setting: str, expected: str) -> None:
    nodes = [node(i) for i in range(present)] + [node(6, "failed"), node(7, "stopped")]
    assert " ".join(eligible(nodes, N[0], setting)) == expected


@pytest.mark.parametrize(
    ("wanted", "low", "high", "able", "expected"),
    [(0, 0, 0, 4, 4), (2, 0, 0, 4, 2), (0, 0, 3, 4, 3), (1, 2, 0, 4, 2), (0, 0, 0, 0, 1), (5, 0, 2, 4, 2)],
)
def test_how_many_workers_a_model_gets(wanted: int, low: int, high: int, able: int, expected: int) -> None:
    assert workers_wanted(wanted, low, high, able) == expected


def test_the_first_workers_are_those_that_hold_fewest_models() -> None:
    assert first_workers(2, N[1:4], {N[1]: 2, N[2]: 1}, lambda n: "") == (N[3], N[2])
    assert first_workers(2, N[1:4], {N[1]: 2, N[2]: 1}, lambda n: "a" if n == N[1] else "b") == (N[3], N[1])


TABLE = [
    # what, record, eligible, present, expected
    ("all ready: nothing", model("1r 2r 3r 4r"), [1, 2, 3, 4], [0, 1, 2, 3, 4], ""),
    ("a node joined: it gets the model too", model("1r 2r 3r"), [1, 2, 3, 4], [0, 1, 2, 3, 4], "+4"),
    ("a node joined, two are enough", model("1r 2r", wanted=2), [1, 2, 3], [0, 1, 2, 3], ""),
    ("one is away, another can replace it", model("1r 2r", wanted=2), [1, 3], [0, 1, 3], "+3 -2"),
    ("one is away, nobody can replace it: it keeps its place", model("1r 2r 3r 4r"), [1, 2, 3], [0, 1, 2, 3], ""),
    ("one is away, and the others are enough", model("1r 2r 3r", workers_max=2), [1, 2], [0, 1, 2], "-3"),
    ("wanted two, one is away, no third", model("1r 2r", wanted=2), [1], [0, 1], ""),
    (
        "one away while deploying: the others make it deployed",
        model("1r 2a", state="undeployed", wanted=2),
        [1],
        [0, 1],
        "-2",
    ),
    ("the only one is away while deploying: wait for it", model("2a", state="undeployed", wanted=1), [], [0], ""),
    ("the only one is away, another is there", model("2a", state="undeployed", wanted=1), [1], [0, 1], "+1 -2"),
    ("nobody has it", model("", wanted=1), [1, 2], [0, 1, 2], "+1"),
    ("one failed: another is chosen", model("1f", state="undeployed", wanted=1), [1, 2], [0, 1, 2], "+2"),
    ("one failed, the others go on", model("1f 2r 3r"), [1, 2, 3], [0, 1, 2, 3], ""),
    ("all failed: the one that failed first tries again", model("1f", state="undeployed"), [1], [0, 1], "+1"),
    ("a failed version gets another node", model("1f 2f 3f", state="failed"), [1, 2, 3, 4], [0, 1, 2, 3, 4], "+4"),
    ("the scheduler's is dropped when others are ready", model("0r 1r 2r 3r 4r"), [1, 2, 3, 4], [0, 1, 2, 3, 4], "-0"),
    ("the scheduler's is kept until another is ready", model("0r", wanted=1), [1], [0, 1], "+1"),
    ("and while that one loads", model("0r 1a", wanted=1), [1], [0, 1], ""),
    ("and then goes", model("0r 1r", wanted=1), [1], [0, 1], "-0"),
    ("at its maximum", model("1r 2r", workers_max=2), [1, 2, 3], [0, 1, 2, 3], ""),
    ("one too many", model("1r 2r 3r", wanted=2), [1, 2, 3], [0, 1, 2, 3], "-1"),
    ("one too many, but it still loads", model("1r 2a", wanted=1), [1, 2], [0, 1, 2], ""),
    ("no eligible node at all", model(""), [], [0], ""),
]


@pytest.mark.parametrize(("what", "record", "able", "present", "expected"), TABLE, ids=[row[0] for row in TABLE])
def test_what_is_changed(what: str, record: ModelRecord, able: list[int], present: list[int], expected: str) -> None:
    assert moves(record, able, present) == expected


def test_applying_the_changes_settles(  # no to and fro: once applied, nothing more is to be changed
) -> None:
    for _, record, able, present, _ in TABLE:
        rows = {w.node: w for w in record.workers}
        for _ in range(4):
            found = changes(record, [N[i] for i in able], {N[i] for i in present}, {}, lambda n: n, lambda n: "")
            for command in found:
                if isinstance(command, Unassign):
                    del rows[command.node]
                else:
                    rows[command.node] = WorkerRecord(command.node, "ready", 1)
            record = msgspec.structs.replace(record, workers=tuple(rows.values()))
        assert not found


def test_a_paused_worker_keeps_its_place_and_gets_no_other() -> None:
    assert moves(model("1r 2r"), [1, 2, 3], [1, 2, 3], paused=(2, 3)) == ""
    assert moves(model("1r 2r", wanted=2), [1, 2, 3], [1, 2, 3], paused=(2,)) == "", "nobody takes its place"
    assert moves(model("1r 2f"), [1, 2], [1, 2], retried=(2,), paused=(2,)) == ""
    assert moves(model("1f", state="undeployed"), [1], [1], paused=(1,)) == ""
    assert moves(model("1r 2r"), [2], [1, 2]) == "-1", "1 is the scheduler now"
    assert moves(model("1r 2r"), [2], [1, 2], paused=(2,)) == "", "no other worker of the model works"


def test_a_worker_that_could_not_set_a_model_up_tries_again_where_workers_are_wanted() -> None:
    assert moves(model("1r 2f 3f"), [1, 2, 3], [1, 2, 3]) == ""
    assert moves(model("1r 2f 3f"), [1, 2, 3], [1, 2, 3], retried=(2,)) == "+2"
    assert moves(model("1r 2f 3f", wanted=1), [1, 2, 3], [1, 2, 3], retried=(2,)) == ""
    assert moves(model("1r 2f 3f", wanted=2), [1, 2, 3], [1, 2, 3], retried=(2, 3)) == "+2"
    assert moves(model("1a 2f", state="undeployed"), [1, 2], [1, 2], retried=(2,)) == "", "1 may take long"


def test_the_pauses_between_setups_that_fail_double_until_one_succeeds() -> None:
    setups, now_ms, pauses = FailedSetups(), 0, []
    for _ in range(12):
        setups.changed("digits", [model("1r 2f")], now_ms)
        setups.changed("digits", [model("1r 2f")], now_ms + 5)  # something else changed
        began_ms = now_ms
        while not (found := setups.due(now_ms)):
            now_ms += PAUSE_FIRST_MS
        assert found == {("digits", 2): {N[2]}}
        assert setups.due(now_ms) == {}
        pauses.append(now_ms - began_ms)
        setups.changed("digits", [model("1r 2a")], now_ms)
        assert setups.due(1 << 50) == {}
    assert pauses[:3] == [PAUSE_FIRST_MS, 2 * PAUSE_FIRST_MS, 4 * PAUSE_FIRST_MS]
    assert pauses[-1] == PAUSE_MAX_MS
    for versions in ([model("1r 2r")], list[ModelRecord]()):
        setups.changed("digits", versions, now_ms)
        setups.changed("digits", [model("1r 2f")], now_ms)
        assert setups.due(now_ms + PAUSE_FIRST_MS) == {("digits", 2): {N[2]}}


@pytest.mark.parametrize(
    ("workers", "away", "paused", "expected"),
    [
        ("1r 3r", 0, (), ""),
        ("1r 3r", 3, (), "+4 -3"),
        ("1r 2r", 0, (), "+3"),
        ("1r 2r 3a", 0, (), ""),
        ("1r 2r 3r", 0, (), "-1"),
        ("1r 2r 3f 4f", 0, (), ""),
        ("1r 2r", 0, (1,), ""),
        ("1r 2r 3r", 0, (3,), "-3"),
    ],
)
def test_zones_count_before_load(workers: str, away: int, paused: tuple[int, ...], expected: str) -> None:
    able = [number for number in (1, 2, 3, 4) if number != away]
    assert moves(model(workers, wanted=2), able, able, {3: 5, 4: 6}, paused=paused, zones="-aabb") == expected


@pytest.mark.parametrize(
    ("workers", "present", "expected"),
    [
        ("", [0, 1, 2], "+1"),
        ("2r", [0, 1, 2], ""),
        ("0r", [0, 1, 2], ""),  # its node has become the scheduler
        ("3r", [0, 1, 2], "+1 -3"),
        ("1f", [0, 1, 2], "+2"),
        ("1f 2r", [0, 1, 2], "-1"),
    ],
)
def test_an_app_with_one_process_moves_only_if_it_must(workers: str, present: list[int], expected: str) -> None:
    record = msgspec.structs.replace(model(workers), replication="single")
    assert moves(record, [1, 2], present, zones="abcd") == expected

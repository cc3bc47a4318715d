# What needs attention, and what does not.
from __future__ import annotations

from msgspec.structs import replace

from idunno.cli.common.attention import copies, lines
from idunno.features.health.core import failed_setup, failing_model
from idunno.node.services.attention import UnreadyModel
from idunno.node.services.status_report import LeaderView, status
from tests.support.status import record, seen, view

THREE = record(1), record(2), record(3)


def listed(facts):
    return [(entry.level, entry.title, entry.command) for entry in status(facts).attention]


def test_what_the_cluster_mends_by_itself_is_not_listed():
    repairing = replace(seen(*THREE), leader_view=LeaderView(40, {}, recovering=False, waiting=0))
    suspecting = seen(*THREE)
    suspecting.view[THREE[1].node] = replace(view(THREE[1]), state="suspicious")
    placing = replace(seen(*THREE), unready=[UnreadyModel("m", 1, False, "no worker yet", 0.0)], now_ms=2_000)
    for facts in (seen(*THREE), seen(*THREE, leader=None), repairing, suspecting, placing):
        assert listed(facts) == []
    assert listed(replace(placing, now_ms=60_000)) == [("now", "m has no worker", "idunno explain m")]


def test_the_urgent_entries_come_first_and_each_has_its_command():
    facts = replace(
        seen(*THREE, record(4, "stopped"), replace(record(5, "failed"), since_ms=7_000)),
        leader_view=LeaderView(0, {}, False, 0, ("b",), {"n2": "its disk is full"}, {"n3": 2}),
        unready=[
            UnreadyModel("a", 2, True, "opset 99", 0.0, serving=1),
            UnreadyModel("b", 3, True, "n1: no file", 0.0, can_roll_back=True),
        ],
    )
    assert listed(facts) == [
        ("now", "Some files cannot be read", "idunno repair"),
        ("now", "n5 does not respond", "idunno grep -i n5 --since 1h"),
        ("now", "b could not be set up", "idunno rollback b"),
        ("now", "n2 cannot store new data", "idunno doctor"),
        ("soon", "Version 2 of a could not be set up", "idunno explain a"),
        ("soon", "n4 is stopped", "idunno node run --help"),
        ("soon", "The disk of n3 corrupts data", "idunno scrub n3"),
    ]
    dead, model = status(facts).attention[1:3]
    assert (dead.node, dead.since) == ("n5", 7.0)
    assert "`idunno remove n5`" in dead.why
    assert [line.strip() for line in lines([model])][1:] == [
        "n1: no file. Fix that and deploy it again, or remove it with `idunno undeploy b`.",
        "next: idunno rollback b",
    ]


def test_a_full_disk_explains_the_problems_of_its_models():
    reported = [failing_model(name, 1, "500", "n1") for name in ("notes", "other")]
    reported += [failed_setup("shop", 1, "no room", node) for node in ("n2", "n3")]
    full = LeaderView(0, {}, False, 0, (), {"n2": "0 bytes free"})
    facts = replace(seen(*THREE), leader_view=full, reported=reported, on_full_disks={"n2": {"notes", "shop"}})
    *others, disk = status(facts).attention
    assert [one.key for one in others if one.command == disk.command] == ["model-failing/notes/", "model-setup/shop/n2"]
    assert [name for name in ("notes", "other", "shop") if name in disk.why] == ["notes", "shop"]


def test_without_a_quorum_no_removal_is_advised():
    found = listed(seen(record(1), record(2, "failed"), record(3, "failed"), leader=None))
    assert found[0] == ("now", "The cluster has no quorum", "idunno recover --help")
    assert len(found) == 3
    assert copies(status(seen(record(1), leader=None))) == "missing copies are not known"
    assert not [command for _, _, command in found if "remove" in command]


def test_a_rack_that_fails_is_one_entry():
    facts = seen(*THREE, *(record(i, "failed", voter=False) for i in range(4, 44)))
    [entry] = status(facts).attention
    assert entry.title == "40 machines do not respond"
    assert "n4, n5, n6, n7, n8 and 35 more" in entry.why

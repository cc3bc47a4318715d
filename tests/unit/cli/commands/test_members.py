# `idunno members`, `status`, `leave`, `remove`, `pause`, `upgrade` and `clock`.
from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from idunno.base.errors import PermissionDenied
from idunno.base.ids import NodeId
from idunno.cli.commands import members
from idunno.client.api import Cluster
from idunno.coordinator.api import GoneNode, GpuInfo, Member
from idunno.models.hosted.devices import CardHolder
from idunno.scheduler.api.calls import ModelWorker
from tests.support.fake_cluster import model
from tests.unit.cli.support import Terminal


def test_members_and_status(idunno: Terminal) -> None:
    rows = idunno.ok("members", "--json").json
    fixed = ["name", "id", "address", "state", "role", "incarnation", "version", "slots", "zone"]
    released = [*fixed, "problem", "paused", "http", "labels", "cpus", "memory_bytes", "devices", "urls"]
    assert list(rows[0]) == [*released, "containers", "architecture", "why_no_containers", "gpus"]
    assert [row["name"] for row in idunno.ok("members", "--self", "--json").json] == ["n1"]
    status = idunno.ok("status", "--json").json
    assert (status["healthy"], status["why"], status["scheduler"]) == (False, "n2 has failed", "n1")
    page = idunno.ok("status").out
    assert "healthy     no: n2 has failed" in page
    assert "members     1 active, 1 failed" in page


def test_members_lists_each_gpu_with_its_holders_and_use(idunno: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "holders" not in idunno.ok("members").out
    size = 24 * 10**9
    gpus = [
        GpuInfo("cuda:a", "A10", size, [CardHolder("qwen", 2, size)], [], 22 * 10**9, 0.93),
        GpuInfo("cuda:b", "A10", size, [CardHolder("tei", 1, 8 * 10**9)], ["resnet"], 0, 0.0),
    ]

    async def listed(cluster: Cluster) -> list[Member]:
        rest = NodeId("1" * 16), "", "active", "worker", 0, "0.7.0", 1, ""
        return [Member("n1", *rest, gpus=gpus), Member("n2", *rest, gpus=[GpuInfo("cuda:c", "T4", size)])]

    monkeypatch.setattr(Cluster, "members", listed)
    assert [" ".join(line.split()) for line in idunno.ok("members").out.splitlines()[-4:]] == [
        "node gpu name id memory used busy holders",
        "n1 0 A10 cuda:a 24.0 GB 22.0 GB 93 % qwen version 2",
        "n1 1 A10 cuda:b 24.0 GB 0 B 0 % tei version 1 (8.0 GB), resnet (loaded)",
        "n2 0 T4 cuda:c 24.0 GB unknown unknown -",
    ]


def test_a_node_is_said_to_be_leaving_while_it_does_and_not_when_that_is_refused(
    idunno: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    said: list[str] = []
    told = asyncio.Event()

    def note(text: str) -> None:
        said.append(text)
        told.set()

    async def refused(cluster: Cluster, name: str, yes: bool) -> GoneNode:
        raise PermissionDenied("node.leave needs the role admin, this is a user")

    async def slow(cluster: Cluster, name: str, yes: bool) -> GoneNode:
        async with asyncio.timeout(10):
            await told.wait()
        return GoneNode(NodeId("2" * 16), name, "it is safe to switch it off")

    monkeypatch.setattr(Cluster, "leave", refused)
    outcome = idunno("leave", "n2")
    assert (outcome.status, outcome.err) == (1, "error: node.leave needs the role admin, this is a user\n")

    monkeypatch.setattr(Cluster, "leave", slow)
    monkeypatch.setattr(members, "REFUSED_S", 0.0)
    monkeypatch.setattr(members, "note", note)
    assert idunno.ok("leave", "n2").out == "n2 has left: it is safe to switch it off\n"
    assert said == ["n2 is leaving: first its copies are moved, then its vote; `idunno repair` shows the progress"]


def test_whichever_node_answers_is_not_asked_to_leave(
    idunno: Terminal, cluster: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    left: list[str] = []

    async def leave(cluster: Cluster, name: str, yes: bool) -> GoneNode:
        left.append(name)
        return GoneNode(NodeId("1" * 16), name, "it is safe to switch it off")

    monkeypatch.setattr(Cluster, "leave", leave)
    for options in ([], ["--cluster", "127.0.0.1:7400"]):
        refused = idunno("leave", *options)
        assert (refused.status, "which node? Name it" in refused.error) == (2, True)
    assert left == []
    (cluster / "n1" / "node.toml").touch()
    idunno.ok("leave", "--cluster", str(cluster / "n1"))
    assert left == ["n1"]


def test_a_dead_node_that_may_have_the_last_of_a_file_is_not_removed_unasked(idunno: Terminal) -> None:
    idunno.fake.world.lost_files = ["results/a", "results/b"]
    refused = idunno("remove", "n2")
    assert refused.status == 1
    assert "results/a" in refused.error
    assert not idunno.fake.world.asked("node.remove")
    assert idunno.ok("remove", "n2", "--give-up-files").out == "n2 was removed: it is out\n"
    idunno.fake.world.lost_files = []
    assert idunno.ok("remove", "n2", "--json").json["name"] == "n2"


@pytest.mark.slow
def test_who_removes_a_dead_scheduler_waits_until_the_next_one_knows_what_is_lost(
    idunno: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    idunno.fake.world.lost_files, idunno.fake.world.recovering = ["results/a"], 1
    assert "results/a" in idunno("remove", "n2").error
    idunno.fake.world.recovering = 1
    monkeypatch.setattr("idunno.client.admin.departures.REPORTED_S", 0.0)
    assert "not all nodes have reported" in idunno("remove", "n2").error
    assert not idunno.fake.world.asked("node.remove")


def test_a_pause_first_names_the_models_whose_jobs_will_wait(idunno: Terminal) -> None:
    idunno.fake.world.models = {
        "digits": model("digits"),
        "faces": model("faces", workers=[ModelWorker("n2", "ready"), ModelWorker("n1", "assigned")]),
    }
    paused = idunno.ok("pause", "n2")
    assert paused.out == "n2 gets no work until `idunno resume n2`\n"
    assert paused.err.endswith("will wait: faces\n")
    assert idunno.ok("pause", "n1").err == ""
    assert idunno.ok("resume", "n2").out == "n2 gets work\n"


def test_the_end_of_a_pause_is_sent_as_it_was_meant(idunno: Terminal) -> None:
    idunno.ok("pause", "n2", "--until", "2h")
    assert idunno.ok("pause", "n2", "--until", "2099-01-01T00:00:00Z", "--json").json["until"]
    asked = [(request.until_ms, request.for_ms) for request in idunno.fake.world.asked("node.pause")]
    assert asked == [(0, 7_200_000), (4_070_908_800_000, 0)]
    assert idunno("pause", "n2", "--until", "18").status == 2


def test_an_upgrade_that_not_all_are_ready_for_names_who_is_not(idunno: Terminal) -> None:
    checked = idunno("upgrade", "--check", "--json")
    assert (checked.status, checked.json["ready"], checked.json["version"], checked.json["next"]) == (1, False, 1, 2)
    assert [(row["name"], row["supports"], row["why"]) for row in checked.json["nodes"]] == [
        ("n1", 2, ""),
        ("n2", 1, "upgrade it"),
    ]
    assert "n2: upgrade it" in checked.error
    raised = idunno("upgrade")
    assert (raised.status, raised.out) == (1, "")
    assert "n2: upgrade it" in raised.error


def test_a_time_that_is_ahead_is_shown_and_set_back(idunno: Terminal) -> None:
    told = idunno.ok("clock")
    assert "the cluster's time is 2036-12-20" in told.out
    assert "3,650 days ahead" in told.err
    assert "--yes" in idunno("clock", "--fix").err
    assert idunno.ok("clock", "--fix", "--yes", "--json").json["set_back"] is True

# What commands say while nodes, or a quorum of them, are away.
from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from idunno.cli.common import quorum
from idunno.client.api import Cluster
from idunno.coordinator.api import NO_QUORUM, Attention
from idunno.grep.messages import QueryResponse
from idunno.sdfs.core.api import RepairResponse, StoreNode
from tests.support import fake_cluster as fake


@pytest.fixture
def lost(idunno, monkeypatch):
    """Questions for the scheduler are not answered."""

    async def hold(method):
        if method != "cluster.status" and not any(one.own for one in idunno.fake.world.asked("model.ls")):
            await asyncio.Event().wait()

    entry = Attention("now", NO_QUORUM, "1 of 3 voters answer.", "")
    monkeypatch.setattr(fake, "STATUS", replace(fake.STATUS, scheduler=None, attention=[entry]))
    monkeypatch.setattr(quorum, "PATIENCE_S", 0.01)
    idunno.fake.world.models["digits"], idunno.fake.world.hold = fake.model("digits"), hold


@pytest.mark.parametrize("words", ["explain digits", "models", "models digits"])
def test_a_user_does_not_wait_for_a_quorum(idunno, lost, words):
    outcome = idunno(*words.split())
    assert outcome.status == 1
    assert "no quorum, as n1 sees it: 1 of 3 voters answer." in outcome.error
    assert ("digits" in outcome.out) == (words == "models")


def test_a_program_waits_for_it(idunno, lost, monkeypatch):
    is_back = asyncio.Event()

    async def hold(method):
        if method != "cluster.status":
            await is_back.wait()

    idunno.fake.world.hold = hold
    monkeypatch.setattr(quorum, "note", lambda text: is_back.set())
    assert [row["model"] for row in idunno.ok("models", "--json").json] == ["digits"]


def test_repair_does_not_advise_to_delete_files_when_a_node_is_only_away(idunno, monkeypatch):
    answer = RepairResponse(2, 2, 0, None, 0, 0, False, [], 0, [], [], [StoreNode("n4", "failed", 2, 10**9, 0)])
    monkeypatch.setattr(Cluster, "repair", lambda self: asyncio.sleep(0, answer))
    assert "can take them now: start n4 again, or add a node\n" in idunno.ok("repair").out


def test_files_that_no_node_has_searched_are_a_failure(idunno, monkeypatch):
    answer = QueryResponse(counts={}, node_seconds={}, unreachable={"n1": "not-found"}, seconds=0.0, truncated=False)
    monkeypatch.setattr(Cluster, "grep", lambda *_, **__: asyncio.sleep(0, answer))
    assert idunno("grep", "-c", "x", "--files", "/typo").error == "error: no node has searched /typo"

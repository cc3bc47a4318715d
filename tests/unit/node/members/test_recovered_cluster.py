# What a node of an old identity believes, and when it ends because of it.
from __future__ import annotations

import asyncio
from contextlib import nullcontext
from typing import Any, cast

import msgspec
import pytest

from idunno.base.errors import Incompatible
from idunno.base.ids import NodeId
from idunno.coordinator.api import HelloResponse, Succession
from idunno.node.directory.identity import Secrets
from idunno.node.members import recovered_cluster as module
from idunno.node.members.recovered_cluster import RecoveredCluster, signed
from idunno.wire.certificates import make_ca
from idunno.wire.peers import Endpoint

CA, KEY = make_ca()
OLD, NEW = "a" * 32, "b" * 32
PEER = NodeId("1" * 16)


def a_node(leader: str | None, **more: Any) -> tuple[RecoveredCluster, list[Exception]]:
    failed: list[Exception] = []
    asked = {"endpoint": lambda peer: Endpoint("10.0.0.4", 7400, b"peer"), "on_removed": lambda: None} | more
    secrets = Secrets(ca_pem=CA, certificate_pem=CA, key_pem=b"", cluster_key=b"")
    return RecoveredCluster(OLD, secrets, None, leader=lambda: cast(Any, leader), fail=failed.append, **asked), failed


def proof(key: bytes | None = KEY, *, of: str = OLD) -> Succession:
    return signed(Succession(of, NEW, bytes(32), 812, 7, 1_764_000_000_000), key)


def test_without_a_leader_a_proof_ends_it_with_the_next_step() -> None:
    lineage, failed = a_node(None)
    lineage._hear(PEER, "10.0.0.4:7400", NEW, (proof(),))
    (error,) = failed
    assert isinstance(error, Incompatible)
    assert error.code == "incompatible"
    assert "cluster aaaaaaaa was recovered as bbbbbbbb at 2025-11-24T16:00:00.000Z, entry 812" in str(error)
    assert "`idunno join 10.0.0.4:7400 --adopt --token TOKEN --dir DIR`" in str(error)


@pytest.mark.parametrize("how", ["of another cluster", "by another key", "not signed", "changed", "none"])
def test_what_is_not_proved_is_not_believed(how: str) -> None:
    told = {
        "of another cluster": (proof(of="c" * 32),),
        "by another key": (proof(make_ca()[1]),),
        "not signed": (proof(None),),
        "changed": (msgspec.structs.replace(proof(), index=9),),
        "none": (),
    }[how]
    lineage, failed = a_node(None)
    lineage._hear(PEER, "10.0.0.4:7400", NEW, told)
    assert failed == []


def test_a_majority_that_works_is_not_stopped_and_says_so_once(caplog: pytest.LogCaptureFixture) -> None:
    lineage, failed = a_node("n1")
    for _ in range(3):
        lineage._hear(PEER, "10.0.0.4:7400", NEW, (proof(),))
    assert failed == []
    assert [record.message for record in caplog.records] == [
        "this cluster was recovered as another one, but it still works"
    ]


async def test_nobody_is_asked_where_there_is_no_way_to_ask() -> None:
    lineage, failed = a_node(None)
    lineage.refused(PEER)
    assert failed == []


@pytest.mark.parametrize(
    ("is_member", "shown", "believed"),
    [(False, b"peer", True), (False, b"liar", False), (True, b"peer", False), (None, b"peer", False)],
)
def test_only_a_member_is_believed_that_this_node_is_none_any_more(
    is_member: bool | None, shown: bytes, believed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    told: list[str] = []

    class Answers:
        fingerprint = shown

        async def call(self, method: object, request: object, *, timeout_s: float) -> HelloResponse:
            return HelloResponse(OLD, CA, "0.1.0", (), is_member)

    async def connect(host: str, port: int, *_: object, **__: object) -> nullcontext[Answers]:
        assert (host, port) == ("10.0.0.4", 7400)
        return nullcontext(Answers())

    monkeypatch.setattr(module, "connect_tcp", connect)
    lineage, failed = a_node(None, on_removed=lambda: told.append("no member"))
    asyncio.run(lineage._ask(PEER))
    assert (told, failed) == (["no member"] if believed else [], [])

# Roster records and membership views for status reports.
from __future__ import annotations

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.membership.core.messages import MemberView
from idunno.node.services.status_report import LeaderView, StatusInputs


def record(i: int, presence: str = "present", *, voter: bool = True) -> NodeRecord:
    return NodeRecord(NodeId(f"{i:016x}"), f"n{i}", f"h:{i}", bytes([i]) * 32, presence=presence, voter=voter)


def view(of: NodeRecord) -> MemberView:
    state = {"present": "active"}.get(of.presence, of.presence)
    return MemberView(of.node, of.name, of.address, state, incarnation=1, boot=1, since_ms=0, reason="")


def seen(*roster: NodeRecord, leader: int | None = 1) -> StatusInputs:
    return StatusInputs(
        cluster="c" * 32,
        me=roster[0].node,
        leader=NodeId(f"{leader:016x}") if leader is not None else None,
        term=7,
        commit=90,
        applied=88,
        roster=roster,
        view={r.node: view(r) for r in roster},
        files=3,
        models={},
        tasks={},
        rates={},
        stopped_applying="",
        leader_view=LeaderView(0, {"n2": 0, "n3": 12}, recovering=False, waiting=0),
        machine_version=2,
    )

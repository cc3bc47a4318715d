"""Holders come from the state machine, and the use from each GPU's own node."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from idunno.base.errors import Incompatible
from idunno.base.ids import NodeId
from idunno.coordinator.api import GpuInfo, Member
from idunno.coordinator.state_machine.schema.records import Replica
from idunno.features.dashboard.service.metrics import of_gpus
from idunno.features.gpus.core.readings import Reading
from idunno.features.gpus.service.reports import GpuReports, Use
from idunno.models.hosted.devices import CardHolder, Device, Gpu
from idunno.models.hosted.needs import Resources
from idunno.worker.core.model_memory import ModelMemory
from tests.support.fake_cluster import node_context
from tests.unit.worker.core.support import start

GB = 10**9
N1, OLD, DEAD, PLAIN = map(NodeId, ("n1", "old", "dead", "plain"))
DEVICES = {node: [Device(f"cuda:{node}", "A10", "cuda", 24 * GB)] for node in (N1, OLD, DEAD)}
REPLICAS = {
    "qwen": [Replica(1, 2, DEAD, ("cuda:dead",))],
    "tei": [Replica(1, 1, N1, ("cuda:n1",), 4 * GB), Replica(2, 2, N1, ("cuda:n1",), 6 * GB)],
}


def reports(asked: list[NodeId], reading: Reading) -> GpuReports:
    async def call(node: NodeId) -> Use:
        asked.append(node)
        if node == OLD:
            raise Incompatible("it has no such method")
        return Use({"cuda:n1": reading}, {"cuda:n1": ["resnet"]})

    machine = SimpleNamespace(
        roster=SimpleNamespace(
            nodes=lambda: [SimpleNamespace(node=node) for node in DEVICES],
            resources=lambda node: Resources(devices=tuple(DEVICES.get(node, ()))),
        ),
        registry=SimpleNamespace(all_replicas=lambda: REPLICAS),
    )
    peers = SimpleNamespace(to=lambda node: SimpleNamespace(call=lambda *request, timeout_s: call(node)))
    memory = ModelMemory(100 * GB, strict=False, gpus=[Gpu(DEVICES[N1][0])])
    for name in ("resnet", "unloaded"):
        memory.hold((name, 1), 1, on_gpu=True)
    start(memory, ("resnet", 1))
    meter = Mock(read=AsyncMock(return_value={"cuda:n1": reading}))
    return GpuReports(node_context(id=N1, machine=machine, peers=peers, server=Mock()), meter, memory)


async def test_only_live_nodes_with_gpus_are_asked_and_holders_need_no_response() -> None:
    asked: list[NodeId] = []
    members = [
        Member(node, node, "", "failed" if node == DEAD else "active", "", 0, "", 1, "", devices=DEVICES.get(node, []))
        for node in (N1, OLD, DEAD, PLAIN)
    ]
    shares = [CardHolder("tei", 1, 4 * GB), CardHolder("tei", 2, 6 * GB)]
    assert [member.gpus for member in await reports(asked, Reading(GB, 0.5)).add_to(members)] == [
        [GpuInfo("cuda:n1", "A10", 24 * GB, shares, ["resnet"], GB, 0.5)],
        [GpuInfo("cuda:old", "A10", 24 * GB)],
        [GpuInfo("cuda:dead", "A10", 24 * GB, [CardHolder("qwen", 2, 24 * GB)])],
        [],
    ]
    assert asked == [N1, OLD]


async def test_metrics_add_up_the_shares_of_a_model_and_omit_what_is_unknown() -> None:
    own = await reports([], Reading(0, None)).own()
    assert own[0].loaded == ["resnet"]
    assert {metric.name: metric.samples for metric in of_gpus(own)} == {
        "idunno_gpu_memory_bytes": [({"gpu": "cuda:n1"}, 24 * GB)],
        "idunno_gpu_memory_used_bytes": [({"gpu": "cuda:n1"}, 0)],
        "idunno_gpu_reserved_bytes": [({"gpu": "cuda:n1", "model": "tei"}, 10 * GB)],
    }
    assert not list(of_gpus([]))

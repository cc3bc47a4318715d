# `cluster.check` between nodes whose calls stay in this process, and whose links are made up.
import asyncio
from types import SimpleNamespace

from idunno.base.errors import Unavailable
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.features.doctor.api import CHECK
from idunno.features.doctor.service import steps
from idunno.features.doctor.service.check import ClusterCheck
from idunno.membership.core.messages import MemberView
from idunno.network.trials import Trial
from tests.support.fake_cluster import node_context
from tests.unit.features.doctor.support import WELL, faults


async def test_a_datagram_that_is_lost_in_one_direction_and_a_dead_node(monkeypatch):
    members = [MemberView(name, name, f"{name}:7400", "active", 0, 1, 0, "") for name in ("a", "b", "dead")]
    errors = {"dead": Unavailable("refused")}
    handlers, nodes = {}, {}

    def to(node):
        async def call(method, request, *, timeout_s):
            if node in errors:
                raise errors[node]
            return await handlers[node, method.name](SimpleNamespace(request=request))

        return SimpleNamespace(call=call)

    async def examine():
        return WELL

    async def why_no_tcp(address):
        return "Connection refused" if address == "dead:7400" else ""

    async def send_datagrams(address, datagram):
        if address == "b:7400":
            nodes["b"].on_datagram(datagram)
        nodes["a"].on_datagram(b"?" * steps.NONCE_BYTES + b"b")

    async def connect(node, timeout_s):
        raise Unavailable("no new connection")

    async def try_link(host, port):
        return None if host == "dead" else Trial(1.0)

    monkeypatch.setattr(steps, "try_link", try_link)
    monkeypatch.setattr(steps, "why_no_tcp", why_no_tcp)
    monkeypatch.setattr(steps, "_send_datagrams", send_datagrams)
    for name in "ab":
        node = node_context(
            id=name,
            server=SimpleNamespace(register=lambda method, it, name=name: handlers.update({(name, method.name): it})),
            peers=SimpleNamespace(to=to),
            members=lambda: members,
            machine=ClusterStateMachine(),
            wall_ms=lambda: 0,
            random_bytes=bytes,
        )
        ClusterCheck(node, connect=connect, has_gateway=False)
        nodes[name] = steps.CheckSteps(node, examine=examine)
    answer = await handlers["a", CHECK.name](None)
    assert [(one.node, one.text) for one in faults(answer.findings)] == [
        ("dead", "no node reaches it at dead:7400: Connection refused"),
        ("a", "b cannot reach it at a:7400 over UDP: no datagram arrives"),
    ]


async def test_connections_that_starve_on_a_busy_link_are_no_fault_if_another_gets_through(monkeypatch):
    starving = iter([True] * 3)

    async def dial(address):
        if next(starving, address == "blocked:7400"):
            await asyncio.Event().wait()
        return SimpleNamespace(close=lambda: None)

    monkeypatch.setattr(steps, "_dial", dial)
    assert await steps.why_no_tcp("busy:7400") == ""
    assert await steps.why_no_tcp("blocked:7400") != ""

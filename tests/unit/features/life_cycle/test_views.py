"""What users learn about sleep, stops, and processes that have ended."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.base.errors import Incompatible, NotFound
from idunno.features.life_cycle import cli as life_cycle
from idunno.features.life_cycle.service import serve_process_ends
from idunno.scheduler.api.calls import ByModel, ModelInfo, ModelWorker
from idunno.scheduler.api.processes import PROCESS_ENDS, ProcessEnd
from tests.support.fake_cluster import node_context
from tests.support.state_machine import World

SLEEPER = ModelInfo("m", 1, "deployed", [ModelWorker("n1", "ready")], 0, 1.0, "web", sleep_after_s=900, wake_s=3.0)


@pytest.mark.parametrize(
    ("changes", "state", "facts"),
    [
        ({}, "deployed", ["15m", "3.0 s"]),
        ({"asleep": True}, "asleep", ["3.0 s"]),
        ({"why_awake": "it has db.sqlite"}, "deployed", ["db.sqlite"]),
        ({"stopped": True, "state": "undeployed"}, "stopped", []),
    ],
)
def test_the_list_and_the_page_say_whether_it_sleeps(changes, state, facts):
    info = replace(SLEEPER, **changes)
    shown = life_cycle.state(info)
    assert shown.startswith(state)
    for rest in (life_cycle.reason(info), "".join(life_cycle.sleep_lines(info))):
        assert all(fact in shown + rest for fact in facts)


async def test_the_ends_come_from_all_nodes_newest_first_and_silent_ones_are_unknown():
    world, handlers = World.newest(), {}
    world.deployed()
    [record], (first, second, old) = world.machine.registry.models(), world.machine.roster.nodes()

    def to(node):
        async def call(method, request, timeout_s):
            if node == old.node:
                raise Incompatible("no such method")
            return await handlers[node, method.name](SimpleNamespace(request=request))

        return SimpleNamespace(call=call)

    for node, ages in ((first.node, (1, 30, 500)), (second.node, (2, 40, 9_000))):
        server = SimpleNamespace(register=lambda method, on, at=node: handlers.update({(at, method.name): on}))
        context = node_context(
            id=node, cluster=SimpleNamespace(machine=world.machine), peers=SimpleNamespace(to=to), server=server
        )
        serve_process_ends(context, lambda _, ages=ages: [ProcessEnd(1, 7, "sleep", "it was idle", s) for s in ages])
    ended = await to(first.node).call(PROCESS_ENDS, ByModel(record.model), 1)
    assert [end.ago_s for end in ended.ends] == [1, 2, 30, 40, 500]
    assert ([end.node for end in ended.ends[:2]], ended.unknown) == ([first.name, second.name], [old.name])
    lines = list(life_cycle.end_lines(ended))
    assert "8 min" in lines[-2]
    assert old.name in lines[-1]
    with pytest.raises(NotFound):
        await to(first.node).call(PROCESS_ENDS, ByModel("none"), 1)

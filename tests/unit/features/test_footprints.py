"""What deployments take of memory and disk, and the total in `status`."""

import random
from types import SimpleNamespace

import pytest

from idunno.base.errors import Incompatible, NotFound
from idunno.coordinator.state_machine.schema.names import model_directory
from idunno.coordinator.state_machine.schema.records import Block, VersionRecord
from idunno.coordinator.state_machine.state.usage import Usage
from idunno.features.footprints import cli
from idunno.features.footprints.api import FOOTPRINTS, AskFootprints, Footprint
from idunno.features.footprints.service import serve_footprints
from idunno.worker.hosting.loads import ModelUsage
from tests.support.fake_cluster import node_context
from tests.support.state_machine import World


def test_a_block_counts_once_while_versions_and_models_come_and_go():
    rng, usage, files = random.Random(1), Usage(), []
    blocks = [Block(str(number), 2**number) for number in range(8)]
    for _ in range(200):
        if files and rng.random() < 0.5:
            model, record = files.pop(rng.randrange(len(files)))
            usage.count(f"{model_directory(model)}1/layer", [record], -1)
        else:
            model, chosen = rng.choice("abc"), tuple(rng.choices(blocks, k=2))
            files.append((model, VersionRecord(1, sum(one.size for one in chosen), chosen, 0, "alice", "")))
            usage.count(f"{model_directory(model)}1/layer", [files[-1][1]], 1)
        sizes = {name: {one.size for model, file in files if model == name for one in file.blocks} for name in "abc"}
        assert usage.models.total == sum(set().union(*sizes.values()))
        assert usage.by_kind["models"] == sum(file.size for _, file in files)  # as released
        for name, own in sizes.items():
            others = set().union(*(theirs for other, theirs in sizes.items() if other != name))
            assert (usage.models.bytes_of(name), usage.models.shared_bytes_of(name)) == (sum(own), sum(own & others))


async def test_memory_comes_from_the_workers_and_a_silent_one_is_unknown():
    world, handlers = World.newest(), {}
    first, idle, old = world.machine.roster.nodes()
    world.deploy("a", assign=(first.node, idle.node, old.node))
    world.deploy("b", assign=(first.node,))
    for name, content in (("a/1/x", "base"), ("a/2/x", "base"), ("a/2/y", "code"), ("b/1/x", "base")):
        world.put(f".idunno/models/{name}", content)

    def to(node):
        async def call(method, request, timeout_s):
            if node == old.node:
                raise Incompatible("no such method")
            return await handlers[node, method.name](SimpleNamespace(request=request))

        return SimpleNamespace(call=call)

    for node, usage in ((first.node, {"a": ModelUsage(5, 0), "b": ModelUsage(7, 0)}), (idle.node, {})):
        server = SimpleNamespace(register=lambda method, on, at=node: handlers.update({(at, method.name): on}))
        cluster, peers = SimpleNamespace(machine=world.machine), SimpleNamespace(to=to)
        serve_footprints(node_context(id=node, cluster=cluster, peers=peers, server=server), usage.copy)

    async def asked(model=""):
        return (await to(first.node).call(FOOTPRINTS, AskFootprints(model), 1)).models

    a, b = Footprint({first.name: 5}, [old.name], 20, 10), Footprint({first.name: 7}, [], 10, 10)
    assert await asked() == {"a": a, "b": b}
    assert ["?" in cli.memory_cell(one) for one in (a, b)] == [True, False]
    assert await asked("b") == {"b": b}
    with pytest.raises(NotFound):
        await asked("c")

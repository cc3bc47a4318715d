"""What deployments take of memory and disk, and the total in `status`."""

import random
from types import SimpleNamespace

import pytest
from blake3 import blake3

from idunno.base.errors import Incompatible, NotFound
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.names import model_directory
from idunno.coordinator.state_machine.schema.records import Block, ModelFile, VersionRecord
from idunno.coordinator.state_machine.schema.volumes import OpenVolume
from idunno.coordinator.state_machine.state.usage import Usage
from idunno.features.footprints import cli
from idunno.features.footprints.api import FOOTPRINTS, AskFootprints, Footprint
from idunno.features.footprints.core import worker_disks
from idunno.features.footprints.service import serve_footprints
from idunno.models.hosted.needs import ContainerSupport, Needs
from idunno.models.images.paths import layer_path
from idunno.worker.hosting.loads import ModelUsage
from tests.support.fake_cluster import node_context
from tests.support.samples.container_worlds import world_with
from tests.support.state_machine import N1, SYSTEM, World, block, machine_from, snapshot_of
from tests.unit.features.config.support import change
from tests.unit.features.volumes.support import by_holder, copy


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


def test_a_small_file_of_a_version_counts_once_also_after_a_snapshot():
    world, name, content = World.newest(), f"{model_directory('m')}1/model.py", b"0123456789"
    stored = Block(blake3(content).hexdigest(), len(content))
    world.do(c.PutSmall("put", name, stored.block, content))
    world.do(c.Deploy("m", "python", (ModelFile("model.py", name, 1, 10, (stored,)),), 0, 0, 1_000, 0, 0, (N1,)))
    world.put("a")
    for machine in (world.machine, machine_from(snapshot_of(world.machine))):
        assert machine.namespace.usage.unique_bytes(machine.references.total_bytes) == 20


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


def test_a_worker_has_the_layers_in_use_once_and_a_holder_the_volume():
    def deploy(*layers):
        versions = {one: world.put(f"layers/{one}", one) for one in layers}
        files = tuple(ModelFile(layer_path(one), f"layers/{one}", versions[one], 10, (block(one),)) for one in layers)
        command = c.Deploy("m", "web", files, 0, 0, 1_000, 0, 0, (N1,), needs=Needs(container="amd64"))
        world.do(c.ReportWorker("m", world.do(command, request="-".join(layers)).version, N1), SYSTEM)

    world = world_with(*[ContainerSupport("all", "amd64")] * 3)
    name = world.machine.roster.name(N1)
    world.do(change(volumes=("data",)))
    deploy("base", "code")
    assert worker_disks(world.machine, "m") == {name: 20}
    deploy("base", "packages", "edit")
    assert worker_disks(world.machine, "m") == {name: 30}
    by_holder(world, OpenVolume)
    copy(world)
    assert worker_disks(world.machine, "m") == {name: 40}

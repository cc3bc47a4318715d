"""Nodes with a real file store and real transfer helpers, and the contract of every `Store`."""

from __future__ import annotations

import asyncio
import hashlib
import random
from contextlib import asynccontextmanager
from itertools import count

import pytest

from idunno.base.errors import Conflict, InvalidArgument, NotFound
from idunno.coordinator.state_machine.schema.commands import RaiseVersion
from idunno.features.locations.api import ADD_LOCATION, AddLocation, Location
from idunno.features.locations.service.service import LocationService
from idunno.features.locations.service.transfers import TransferProcess
from idunno.jobs.store import ABSENT, STAGED, Copy, Entry
from idunno.jobs.urls import split
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.wire.calls import Actor, Peer, Role
from tests.support.fake_cluster import node_context
from tests.unit.sdfs.world import MB, Coordination, World, content_of, inline

ADMIN = Actor("root@local", Role.ADMIN)


class Nodes:
    """`service` is that of the first node, and `store` is alice's there."""

    def __init__(self, world, folder, offload):
        self.world, self.directory, self._numbers = world, folder / "n1", count()
        self.services = []
        for node in world.living:
            directory = folder / node.name
            directory.mkdir()
            disk, external = RealDisk(str(directory), offload), TransferProcess(directory)
            parts = {"disk": disk, "offload": inline, "rng": random.Random(node.name)}
            context = node_context(id=node.id, cluster=Coordination(world), peers=node, server=node.server, **parts)
            self.services.append(LocationService(context, external=external))
        self.service = self.services[0]
        self.store = self.service.of("alice")

    async def call(self, method, request, actor=ADMIN):
        return await self.world.caller(self.world.node(1).id, Peer(actor)).call(method, request, timeout_s=60)

    async def add(self, url, *write, users=("alice",), actor=ADMIN):
        return await self.call(ADD_LOCATION, AddLocation(Location(url=url, write=write, users=users)), actor)

    def local(self, content=b""):
        path = f"local-{next(self._numbers)}"
        (self.directory / path).write_bytes(content)
        return path

    async def write(self, folder, name, content, replaces=ABSENT, user="alice"):
        store = self.service.of(user)
        staged = await store.stage(folder, name, self.local(content))
        try:
            return Entry(name, len(content), await store.publish(folder, name, staged, replaces))
        except Conflict:
            await store.discard(folder, name, staged)
            raise

    async def fetch(self, folder, copies):
        path = self.local()
        await self.store.fetch(folder, copies, path)
        return (self.directory / path).read_bytes()

    async def read(self, folder, file):
        return await self.fetch(folder, [Copy(file, 0, file.size, 0)])


@asynccontextmanager
async def running(folder, size=1):
    offload = ThreadOffload(2, "disk")
    async with World(size) as world:
        world.apply(RaiseVersion(11), ADMIN)
        nodes = Nodes(world, folder, offload)
        try:
            yield nodes
        finally:
            for service in nodes.services:
                await service.stop()
            offload.close()


async def check_contract(nodes, root):
    """`root` is a folder that alice may write."""
    assert await nodes.store.stat(*split(root)) is None
    for check in (_listing, _hidden_folders, _ranges, _digests, _versions, _conditions, _names):
        await check(nodes, nodes.store, f"{root}{check.__name__}/")


async def _listing(nodes, store, folder):
    assert await store.list(folder) == []
    contents = {".hidden": b"h", "_SUCCESS": b"", "a.csv": b"1", "a/b/c": b"22", "a0": b"1", "k=%2F #?+é*/x": b"3"}
    files = [await nodes.write(folder, name, content) for name, content in contents.items()]
    assert await store.list(folder) == files
    assert [await store.stat(folder, name) for name in contents] == files
    assert {file.name: await nodes.read(folder, file) for file in files} == contents
    assert [file.name for file in await store.list(f"{folder}a/")] == ["b/c"]
    assert [file.name for file in await store.list(f"{folder}k=%2F #?+é*/")] == ["x"]
    assert await store.list(f"{folder}a.csv/") == []
    assert [await store.stat(folder, name) for name in ("a", "missing", "missing/x")] == [None] * 3
    staged = await store.stage(folder, "new", nodes.local(b"x"))
    assert [file for file in await store.list(folder) if not STAGED.fullmatch(file.name)] == files
    await store.discard(folder, "new", staged)
    await store.delete(folder, files)
    assert await store.list(folder) == []


async def _hidden_folders(nodes, store, folder):
    logs = [".hoodie/a", "_committed_1", "_delta_log/0.json", "_temporary/0/a"]
    for name in (*logs, ".snapshot/hourly.0/_delta_log/0.json", "day=1/.zfs/a", "#recycle/a", "~snapshot/a"):
        await nodes.write(folder, name, b"x")
    assert [file.name for file in await store.list(folder)] == logs
    assert [file.name for file in await store.list(f"{folder}.snapshot/hourly.0/")] == ["_delta_log/0.json"]


async def _ranges(nodes, store, folder):
    content = content_of(9 * MB)
    large, small = await nodes.write(folder, "large", content), await nodes.write(folder, "small", b"abcdef")
    assert await nodes.read(folder, large) == content
    copies = [Copy(large, 8 * MB - 2, 8 * MB + 2, 7), Copy(small, 1, 3, 0), Copy(large, 5, 8, 4)]
    assert await nodes.fetch(folder, copies) == b"bc\0\0" + content[5:8] + content[8 * MB - 2 : 8 * MB + 2]
    with pytest.raises(InvalidArgument, match="has no bytes"):
        await nodes.fetch(folder, [Copy(small, 1, 7, 0)])


async def _digests(nodes, store, folder):
    contents = {"z": b"abc", "large": content_of(9 * MB), "a/empty": b"", "a/copy": b"abc"}
    files = [await nodes.write(folder, name, content) for name, content in contents.items()]
    assert await store.digests(folder, files) == [hashlib.sha256(one).hexdigest()[:16] for one in contents.values()]
    assert await store.digests(folder, []) == []
    replaced = await nodes.write(folder, "z", b"xyz", files[0].version)
    with pytest.raises(Conflict, match="z has changed"):
        await store.digests(folder, files)
    await store.delete(folder, [replaced])
    with pytest.raises(NotFound, match="z was deleted"):
        await store.digests(folder, [replaced])


async def _versions(nodes, store, folder):
    writes = (nodes.write(folder, "part", b"%03d" % number) for number in range(4))
    [first] = [end for end in await asyncio.gather(*writes, return_exceptions=True) if not isinstance(end, Conflict)]
    second = await nodes.write(folder, "part", b"two", first.version)
    for stale in (ABSENT, first.version):
        with pytest.raises(Conflict, match="part was written"):
            await nodes.write(folder, "part", b"old", stale)
    with pytest.raises(Conflict, match="part has changed"):
        await nodes.read(folder, first)
    await store.delete(folder, [first, Entry("gone/x", 1, "1")])
    assert await store.list(folder) == [second]
    await store.delete(folder, [second])
    with pytest.raises(NotFound, match="part was deleted"):
        await nodes.read(folder, second)
    with pytest.raises(Conflict):
        await nodes.write(folder, "part", b"old", second.version)
    assert await nodes.write(folder, "part", b"new") not in (first, second)


async def _conditions(nodes, store, folder):
    assert await store.probe_conditions(folder)
    assert await store.list(folder) == []


async def _names(nodes, store, folder):
    for name in ("../x", "/x", "a//b", "a/", ".", "", "a\0", ".idunno/x"):
        for call in (
            store.stat(folder, name),
            store.list(f"{folder}{name}/"),
            nodes.read(folder, Entry(name, 1, "1")),
            store.digests(folder, [Entry(name, 1, "1")]),
            store.stage(folder, name, "local"),
            store.publish(folder, name, "local", ABSENT),
            store.discard(folder, name, "local"),
            store.delete(folder, [Entry(name, 1, "1")]),
        ):
            with pytest.raises(InvalidArgument):
                await call

"""Tries a location from every node, and proves that all see the same folder.

The node that is asked writes a marker into each writable folder, and picks a few existing files.
Every node must see these with the same versions, and write a marker of its own. So a read-only
location is only compared, and a copy with equal versions passes. Markers are named as staged files
are, so that no run takes one for a foreign file.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, Unavailable
from idunno.base.ids import NodeId
from idunno.features.locations.api import Location, LocationCheck
from idunno.jobs.store import ABSENT, Entry, External, Store, staged_name
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role

STEP_S: Final = 25.0
"""S3's own error comes after 20 s. Two steps fit into CHECK_S."""
CLEAN_UP_S: Final = 5.0


class Probe(msgspec.Struct, frozen=True):
    location: Location
    files: list[Entry]


class Probed(msgspec.Struct, frozen=True):
    unseen: list[Entry]


PROBE: Final = Method("location.probe", Probe, Probed, Role.NODE)


class Probes:
    """Checks that the nodes can reach a location."""

    def __init__(self, node: NodeContext, external: External) -> None:
        self._node, self._external = node, external
        node.server.register(PROBE, self._probe)

    async def check(self, location: Location) -> LocationCheck:
        roster, url = self._node.machine.roster, location.url
        others = [node for node in roster.present_nodes() if node != self._node.id]
        problems: dict[NodeId, str] = {}
        files: list[Entry] = []

        @contextmanager
        def noting_own_problem() -> Iterator[None]:
            try:
                yield
            except IdunnoError as error:
                problems.setdefault(self._node.id, str(error))

        with noting_own_problem():
            async with AsyncExitStack() as markers:
                with noting_own_problem():
                    async with _step(url):
                        files = await self._try(location, markers)
                problems.update(await self._ask(others, Probe(location, files)))
        tried = [self._node.id, *others]
        warnings = [f"{node.name} is down, and was not tried" for node in roster.nodes() if node.node not in tried]
        if others and not files and not problems:
            warnings.append("it has no file by which to prove that all nodes see the same folder")
        return LocationCheck(
            url=url,
            nodes=sorted(roster.name(node) for node in tried if node not in problems),
            problems={roster.name(node): problem for node, problem in problems.items()},
            warnings=warnings,
        )

    async def _ask(self, nodes: list[NodeId], probe: Probe) -> dict[NodeId, str]:
        """The problems of other nodes."""
        responses, errors = await self._node.call_all(nodes, PROBE, probe, timeout_s=STEP_S + 3)
        async with _step(probe.location.url):
            changed = await self._unseen(probe.location.url, probe.files)  # by other programs
        problems = {node: str(error) for node, error in errors.items()}
        for node, response in responses.items():
            if unseen := [file.name for file in response.unseen if file not in changed]:
                problems[node] = (
                    f"it sees another folder than {self._node.machine.roster.name(self._node.id)} does "
                    f"({unseen[0]} is missing or differs): give all nodes the same mount or AWS_ENDPOINT_URL"
                )
        return problems

    async def _probe(self, call: Call[Probe]) -> Probed:
        location = call.request.location
        async with AsyncExitStack() as markers, _step(location.url):
            await self._try(location, markers)
            return Probed(await self._unseen(location.url, call.request.files))

    async def _try(self, location: Location, markers: AsyncExitStack) -> list[Entry]:
        """List and write. Returns the files that other nodes must see until `markers` is closed."""
        store, files = self._external.at(location.url), list(await self._external.sample(location.url))
        for folder in location.write:
            marker = await self._write_marker(store, folder)
            markers.push_async_callback(_delete_marker, store, folder, marker)
            files.append(Entry(folder.removeprefix(location.url) + marker.name, marker.size, marker.version))
        return files

    async def _write_marker(self, store: Store, folder: str) -> Entry:
        name = staged_name(self._node.rng.getrandbits(64))
        path = f"tmp/{name}"
        await self._node.disk.make_directory("tmp")
        await self._node.disk.replace(path, name.encode())
        try:
            staged = await store.stage(folder, name, path)
            try:
                return Entry(name, len(name), await store.publish(folder, name, staged, ABSENT))
            except IdunnoError:
                await store.discard(folder, name, staged)
                raise
        finally:
            await self._node.disk.remove(path)

    async def _unseen(self, url: str, files: list[Entry]) -> list[Entry]:
        store = self._external.at(url)
        return [file for file in files if await store.stat(url, file.name) != file]


async def _delete_marker(store: Store, folder: str, marker: Entry) -> None:
    async with _step(folder, CLEAN_UP_S):
        await store.delete(folder, [marker])


@asynccontextmanager
async def _step(url: str, timeout_s: float = STEP_S) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError:
        raise Unavailable(f"{url} did not respond within {timeout_s:g} s: check its server") from None

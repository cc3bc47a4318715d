"""Tries a location from every node, and proves that all see the same folder.

The node that is asked writes a marker into each writable folder, and picks a few existing files.
Every node must see these with the same versions, and write a marker of its own. So a read-only
location is only compared, and a copy with equal versions passes. A marker goes through all that a
run does with a part. It is alone in a hidden folder, which is quick to list and which runs ignore.
Each node also finds out there whether a file that exists can be created again.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from typing import Final

import msgspec

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.base.ids import NodeId
from idunno.base.tasks import for_each
from idunno.features.locations.api import Location, LocationCheck
from idunno.jobs.store import ABSENT, Copy, Entry, External, Store, lacks_conditions, staged_name
from idunno.jobs.urls import split
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role

STEP_S: Final = 25.0
"""S3's own error comes after 20 s. Two steps fit into CHECK_S."""
CLEAN_UP_S: Final = 5.0
FOLDERS_AT_ONCE: Final = 8


class Probe(msgspec.Struct, frozen=True):
    location: Location
    files: list[Entry]


class Probed(msgspec.Struct, frozen=True):
    unseen: list[Entry]
    unconditional: list[str] = []  # writable folders without conditional writes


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
        unconditional: set[str] = set()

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
                        files = await self._try(location, markers, unconditional)
                problems.update(await self._ask(others, Probe(location, files), unconditional))
        tried = [self._node.id, *others]
        warnings = [f"{node.name} is down, and was not tried" for node in roster.nodes() if node.node not in tried]
        if others and not files and not problems:
            warnings.append("it has no file by which to prove that all nodes see the same folder")
        warnings += map(lacks_conditions, sorted(unconditional))
        return LocationCheck(
            url=url,
            nodes=sorted(roster.name(node) for node in tried if node not in problems),
            problems={roster.name(node): problem for node, problem in problems.items()},
            warnings=warnings,
        )

    async def _ask(self, nodes: list[NodeId], probe: Probe, unconditional: set[str]) -> dict[NodeId, str]:
        """The problems of other nodes. Adds to `unconditional`, since their mounts may differ."""
        responses, errors = await self._node.call_all(nodes, PROBE, probe, timeout_s=STEP_S + 3)
        async with _step(probe.location.url):
            changed = await self._unseen(probe.location.url, probe.files)  # by other programs
        problems = {node: str(error) for node, error in errors.items()}
        for node, response in responses.items():
            unconditional.update(response.unconditional)
            if unseen := [file.name for file in response.unseen if file not in changed]:
                problems[node] = (
                    f"it sees another folder than {self._node.machine.roster.name(self._node.id)} does "
                    f"({unseen[0]} is missing or differs): give all nodes the same mount or AWS_ENDPOINT_URL"
                )
        return problems

    async def _probe(self, call: Call[Probe]) -> Probed:
        location, unconditional = call.request.location, set[str]()
        async with AsyncExitStack() as markers, _step(location.url):
            await self._try(location, markers, unconditional)
            return Probed(await self._unseen(location.url, call.request.files), sorted(unconditional))

    async def _try(self, location: Location, markers: AsyncExitStack, unconditional: set[str]) -> list[Entry]:
        """List, read and write. Returns what other nodes must see until `markers` is closed, and
        adds the folders without conditional writes to `unconditional`."""
        store, files = self._external.at(location.url), list(await self._external.sample(location.url))
        await self._try_reading(store, location.url, files)

        async def try_folder(folder: str) -> None:
            marker = await self._try_writing(store, folder, markers)
            files.append(Entry(folder.removeprefix(location.url) + marker.name, marker.size, marker.version))
            # Beside the marker, because a run in `folder` would delete a staged file there.
            if not await store.probe_conditions(split(folder + marker.name)[0]):
                unconditional.add(folder)

        await for_each(location.write, try_folder, FOLDERS_AT_ONCE)
        return files

    async def _try_reading(self, store: Store, folder: str, files: list[Entry]) -> None:
        """One readable file is enough: the others may be no run's input."""
        denial = None
        for file in (file for file in files if file.size):
            try:
                await self._last_byte(store, folder, file)
                return
            except PermissionDenied as error:
                denial = error
            except Conflict, NotFound, InvalidArgument:  # it has just changed, or is archived
                continue
        if denial is not None:
            raise denial

    async def _try_writing(self, store: Store, folder: str, markers: AsyncExitStack) -> Entry:
        hidden = staged_name(self._node.rng.getrandbits(64))
        name, version = f"{hidden}/.marker", ABSENT
        for content in (b"created", b"replacement"):
            is_new, version = version == ABSENT, await self._write(store, folder, name, content, version)
            if is_new:
                markers.push_async_callback(_delete_marker, store, folder, name)
            marker = Entry(name, len(content), version)
            seen = [*await store.list(f"{folder}{hidden}/"), await store.stat(folder, name)]
            versions = [file.version for file in seen if file is not None and file.name.endswith(".marker")]
            if versions != [version] * 2 or await self._last_byte(store, folder, marker) != content[-1:]:
                raise Unavailable(
                    f"a file in {folder} is not listed and read as it was written (version {version}, then "
                    f"{' and '.join(versions) or 'none'}): turn off the caches of its mount or proxy"
                )
        return marker

    async def _write(self, store: Store, folder: str, name: str, content: bytes, replaces: str) -> str:
        async with self._local_file(content) as path:
            staged = await store.stage(folder, name, path)
            try:
                return await store.publish(folder, name, staged, replaces)
            except IdunnoError as error:
                await store.discard(folder, name, staged)
                if isinstance(error, Conflict):  # nobody else writes this file
                    raise Unavailable(f"{folder} refuses a valid conditional write: upgrade its server") from None
                raise

    async def _last_byte(self, store: Store, folder: str, file: Entry) -> bytes:
        async with self._local_file(b"") as path:
            await store.fetch(folder, [Copy(file, file.size - 1, file.size, 0)], path)
            return bytes(await self._node.disk.read_all(path, bytes_max=1))

    @asynccontextmanager
    async def _local_file(self, content: bytes) -> AsyncIterator[str]:
        path = f"tmp/{staged_name(self._node.rng.getrandbits(64))}"
        await self._node.disk.make_directory("tmp")
        await self._node.disk.replace(path, content)
        try:
            yield path
        finally:
            await self._node.disk.remove(path)

    async def _unseen(self, url: str, files: list[Entry]) -> list[Entry]:
        store = self._external.at(url)
        return [file for file in files if await store.stat(url, file.name) != file]


async def _delete_marker(store: Store, folder: str, name: str) -> None:
    async with _step(folder, CLEAN_UP_S):
        if (marker := await store.stat(folder, name)) is not None:
            await store.delete(folder, [marker])


@asynccontextmanager
async def _step(url: str, timeout_s: float = STEP_S) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError:
        raise Unavailable(f"{url} did not respond within {timeout_s:g} s: check its server") from None

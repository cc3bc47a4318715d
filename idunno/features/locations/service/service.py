"""Serves the RPCs for locations, and gives dataset jobs their stores."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, InvalidArgument, NotFound, NotReady, PermissionDenied
from idunno.coordinator.state_machine import reading
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.features.audit.service import record_change
from idunno.features.locations import api
from idunno.features.locations.core import rights
from idunno.features.locations.service.probes import Probes
from idunno.features.locations.service.records import LocationRecord, LocationRecords, grant_to
from idunno.features.locations.service.sdfs_store import SdfsStore
from idunno.features.locations.service.user_store import UserStore
from idunno.jobs.store import External, Store
from idunno.jobs.urls import SDFS, as_folder, canonical
from idunno.node.system.context import NodeContext
from idunno.sdfs.client.file_calls import REQUEST_S
from idunno.sdfs.client.file_client import FileClient
from idunno.wire.calls import Actor, Call, Empty, Peer, Role, left_s
from idunno.wire.loopback import LocalCaller

RECORDS_S: Final = 3.0
WRITE_FOLDERS_MAX: Final = 32
"""Of one location. A check writes into each from every node."""
_ONLY_SDFS: Final = "this node reaches neither S3 nor shared folders: use sdfs:"


class LocationService:
    """Implements `Stores`. Without `external` there is only `sdfs:`."""

    def __init__(self, node: NodeContext, *, external: External | None) -> None:
        self._node, self._external = node, external
        self._file_client = partial(FileClient, offload=node.offload, rng=node.rng)
        self._records = LocationRecords(self._file_client(lambda: node.peers.to(node.id)), node.cluster)
        self._probes = None if external is None else Probes(node, external)
        self._sdfs_stores: dict[Actor, SdfsStore] = {}  # the server keeps each local caller for ever
        node.server.register(api.ADD_LOCATION, self._add)
        node.server.register(api.LOCATIONS, self._list)
        node.server.register(api.REMOVE_LOCATION, self._remove)
        node.server.register(api.CHECK_LOCATIONS, self._check_all)

    def of(self, user: str) -> Store:
        return UserStore(partial(self._permitted, user))

    async def check(self, user: str, source: str, output: str, *, share_results: bool) -> None:
        source, output = canonical(source), as_folder(output)
        await self._node.cluster.read(REQUEST_S)
        await self._root(user, source, writes=False)
        await self._root(user, output, writes=True)
        if source.startswith(SDFS):
            reading.check_some_readable(source.removeprefix(SDFS), self._actor(user), self._node.machine)
        if not share_results:
            without_admins = [
                replace(location, users=tuple(name for name in location.users if not self._actor(name).may(Role.ADMIN)))
                for location in await self._records.present()
            ]
            rights.check_readers(without_admins, source, output)

    async def stop(self) -> None:
        if self._external is not None:
            await self._external.stop()

    def _actor(self, user: str) -> Actor:
        return present_actor(self._node.machine.roster, user)

    async def _root(self, user: str, url: str, *, writes: bool) -> str:
        locations = [] if url.startswith(SDFS) else await self._records.present()
        return rights.root_for(locations, self._actor(user), url, writes=writes)

    async def _permitted(self, user: str, url: str, writes: bool) -> tuple[str, Store]:
        try:
            root = await self._root(user, url, writes=writes)
        except PermissionDenied:  # it would fail a run, and this node may only be behind
            await self._node.cluster.read(REQUEST_S)
            root = await self._root(user, url, writes=writes)
        if root == SDFS:
            return root, self._sdfs_store(self._actor(user))
        if self._external is None:
            raise InvalidArgument(_ONLY_SDFS)
        return root, self._external.at(root)

    def _sdfs_store(self, actor: Actor) -> Store:
        if actor not in self._sdfs_stores:
            caller = LocalCaller(self._node.server, Peer(actor, local=True))
            node, files = self._node, self._file_client(lambda: caller)
            self._sdfs_stores[actor] = SdfsStore(node.cluster, actor, files, node.disk, node.offload)
        return self._sdfs_stores[actor]

    async def _add(self, call: Call[api.AddLocation]) -> api.LocationCheck:
        location = rights.normalized(call.request.location)
        if len(location.write) > WRITE_FOLDERS_MAX:
            raise InvalidArgument(f"a location has at most {WRITE_FOLDERS_MAX} writable folders: name their parent")
        roster = (await self._node.cluster.read(left_s(call))).roster
        grants = tuple(grant_to(user, roster) for user in location.users)
        record = LocationRecord(location.url, location.write, grants, call.actor.name)
        check = await self._try(record)
        if check.problems:
            problem = next(iter(check.problems.values()))
            nodes = ", ".join(sorted(node for node, text in check.problems.items() if text == problem))
            raise Conflict(f"{location.url} was not added, because it fails on {nodes}: {problem}")
        detail = f"for {', '.join(('admins', *location.users))}; writable: {', '.join(location.write) or 'nothing'}"
        await record_change(self._node.cluster, call, "location.add", location.url, detail)
        await self._records.put(location.url, record)
        return check

    async def _list(self, call: Call[Empty]) -> api.LocationList:
        await self._node.cluster.read(left_s(call))
        usable = [location for location in await self._records.present() if rights.may_use(location, call.actor)]
        own = {record.url for record in await self._records.all() if record.added_by == call.actor.name}
        return api.LocationList(usable, [location.url for location in usable if location.url in own])

    async def _remove(self, call: Call[api.RemoveLocation]) -> Empty:
        url = as_folder(call.request.url)
        await self._node.cluster.read(left_s(call))
        if all(record.url != url for record in await self._records.all()):
            raise NotFound(f"there is no location {url}: see `idunno location ls`")
        await record_change(self._node.cluster, call, "location.remove", url)
        await self._records.put(url, None)
        return Empty()

    async def _check_all(self, call: Call[Empty]) -> api.LocationChecks:
        """Without a linearizable read, because `doctor` is used when there is no quorum."""
        try:
            async with asyncio.timeout(RECORDS_S):
                records = await self._records.all()
        except TimeoutError:
            raise NotReady("their list cannot be read now: see `idunno status`") from None
        return api.LocationChecks(await asyncio.gather(*map(self._try, records)))

    async def _try(self, record: LocationRecord) -> api.LocationCheck:
        if self._probes is None:
            raise InvalidArgument(_ONLY_SDFS)
        location = record.location(self._node.machine.roster)
        check = await self._probes.check(location)
        lapsed = [
            f"{grant.user} was revoked or has a new login, and may not use it until it is added again"
            for grant in record.grants
            if grant.user not in location.users
        ]
        return replace(check, warnings=check.warnings + lapsed)

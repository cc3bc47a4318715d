# Gives a route access to the cluster: the Python client, acting as the calling user.
#
# Rule 1: the gateway has no rights of its own. It names the user, and the node serves the
#         connection with that user's rights (node/gateway/user_calls.py).
# Rule 2: a connection lasts for one request, so a revoked key opens no more.
# Rule 3: the client is loaded when the first request needs it. Most gateways only predict.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from idunno.base.errors import Exhausted, IdunnoError, InternalError, InvalidArgument, Unauthenticated, Unavailable
from idunno.base.ids import check_file_name
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks
from idunno.gateway.access.access import Access
from idunno.gateway.control import messages
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import Action
from idunno.wire.calls import Actor, Role

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.wire.client_session import Connection

log = logging.getLogger("idunno.gateway")

CONNECTIONS_MAX: Final = 64
"""Concurrent connections to the node, per HTTP address."""


type Connect = Callable[[messages.Connect, float], Awaitable["Connection"]]
"""Connects to the node as that user or key, within a timeout."""


async def no_node(who: messages.Connect, timeout_s: float) -> Connection:
    """Implements Connect for a server without a node."""
    raise Unavailable("this server has no node, so it can only predict")


class UserClients:
    def __init__(self, access: Access, connect: Connect, connections_max: int = CONNECTIONS_MAX) -> None:
        self.access, self._connections_max = access, connections_max
        self._connect, self.tasks, self._connections = connect, Tasks(), 0

    def action(self, work: Callable[..., Coroutine[Any, Any, None]]) -> Action:
        """Wrap a coroutine as a route's action. What `work` raises becomes the response."""

        async def run(request: Request, names: dict[str, str]) -> None:
            try:
                await work(request, **names)
            except IdunnoError as error:
                request.refuse(error)
            except Exception:
                log.exception("request over HTTP failed", extra={"path": request.logged_path})
                request.refuse(InternalError("internal error in idunno: see the node's log"))

        def begin(request: Request, **names: str) -> None:
            self.tasks.begin(run(request, names), "request")

        return begin

    @asynccontextmanager
    async def cluster(self, request: Request, grant: str = "") -> AsyncIterator[Cluster]:
        """As the calling user. Raises Unauthenticated, Exhausted, Unavailable."""
        async with self.cluster_of(await self.access.authenticate(request), grant) as cluster:
            yield cluster

    def as_reader(self) -> AbstractAsyncContextManager[Cluster]:
        """As an anonymous reader, for names, states and metrics."""
        return self.cluster_of(Actor("", Role.READER))

    @asynccontextmanager
    async def as_viewer(self, request: Request) -> AsyncIterator[Cluster]:
        """As the calling user, or else as an anonymous reader."""
        try:
            user = await self.access.authenticate(request)
        except Unauthenticated:  # where a key is needed, the router has checked it
            user = Actor("", Role.READER)
        async with self.cluster_of(user) as cluster:
            yield cluster

    @asynccontextmanager
    async def cluster_of(self, user: Actor, grant: str = "") -> AsyncIterator[Cluster]:
        """As a user that is already authenticated. `grant`: the one that a limited key uses."""
        from idunno.client.api import open_cluster
        from idunno.client.connection.locate import Place, SocketEndpoint

        if self._connections >= self._connections_max:
            raise Exhausted(f"{self._connections} requests wait for the cluster at this address: try again later")
        place = Place("this node", (SocketEndpoint(Path(), "this node"),), "try another node")
        who = messages.Connect(user.name, user.key, grant)
        self._connections += 1
        try:
            async with await open_cluster(place, lambda _, timeout_s: self._connect(who, timeout_s)) as cluster:
                yield cluster
        finally:
            self._connections -= 1


@asynccontextmanager
async def folder_of(files: Mapping[str, bytes]) -> AsyncIterator[Path]:
    """A temporary folder with these files. Raises InvalidArgument for a name that escapes it.
    Errors of the block do not name the folder, which means nothing to the client."""
    import tempfile

    def write(folder: Path) -> None:
        for name, content in files.items():
            path = folder / check_file_name(name)
            try:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(content)
            except OSError as error:
                raise InvalidArgument(f"the node cannot store the file {name[:80]}: {reason(error)}") from error

    with tempfile.TemporaryDirectory(prefix="idunno-upload-") as name:
        await asyncio.to_thread(write, Path(name))
        try:
            yield Path(name)
        except InvalidArgument as error:
            raise InvalidArgument(str(error).replace(f"{name}/", "").replace(name, "the upload")) from error

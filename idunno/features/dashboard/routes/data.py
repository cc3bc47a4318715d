# The routes of the dashboard (docs/dashboard.md).
#
# Rule 1: these routes check themselves who asks (viewers.py), and do all with that person's rights.
# Rule 2: the node writes snapshots and events. They only pass here, so that a page costs the
#         requests for models next to nothing.
from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qsl

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, InvalidArgument, PermissionDenied, Unauthenticated
from idunno.features.dashboard.api import WATCH, Watch
from idunno.features.dashboard.core.log_lines import newest
from idunno.features.dashboard.routes.pages import PRIVATE, answer_file
from idunno.features.dashboard.routes.viewers import NOBODY, Viewers
from idunno.gateway.access.clients import UserClients, folder_of
from idunno.gateway.http.forms import fields
from idunno.gateway.http.request import JSON, Request
from idunno.gateway.http.router import Action, HttpRoute
from idunno.gateway.protocols.common.models import Models
from idunno.gateway.protocols.native.routes import NativeRoutes
from idunno.wire.calls import Role

SNAPSHOT_S: Final = 10.0
EVENTS_S: Final = 3_600.0
"""Then the page asks again."""
STORE_S: Final = 2.0
"""For what a page can do without."""
TRAININGS_SHOWN: Final = 20
PAGES_MAX: Final = 32
LOG_LINES_MAX: Final = 1_000
"""Of each node, from which the newest are shown."""
_OWN_PATHS: Final = (b"/dashboard/", b"/api/")


class Dashboard:
    def __init__(self, models: Models, people: UserClients, *, is_open: bool) -> None:
        self._models, self._people = models, people
        self._viewers = Viewers(people, models.clock, is_open=is_open)
        self._pages = 0

    def routes(self, index: Action) -> Iterator[HttpRoute]:
        """`index` answers `/` for others than browsers."""
        waits = self._people.action
        yield HttpRoute("GET", "/", partial(self._top, index=index), early=True)
        yield HttpRoute("GET", "/dashboard/{name}", answer_file, early=True)
        yield HttpRoute(
            "GET", "/dashboard/views/{name}", lambda request, name: answer_file(request, f"views/{name}"), early=True
        )
        yield HttpRoute("GET", "/api/snapshot", waits(self._snapshot), early=True)
        yield HttpRoute("GET", "/api/events", waits(self._events), early=True)
        yield HttpRoute("GET", "/api/models/{model}", waits(self._model))
        yield HttpRoute("GET", "/api/trainings", waits(self._trainings))
        yield HttpRoute("GET", "/api/logs", waits(self._logs), early=True)
        yield HttpRoute("POST", "/api/try/{model}", waits(self._try))
        yield HttpRoute("POST", "/api/deploy/{model}", waits(self._deploy))

    def needs_no_key(self, request: Request) -> bool:
        """Called before a body is read."""
        if request.target.partition(b"?")[0] != b"/" and not request.target.startswith(_OWN_PATHS):
            return False
        has_body = request.headers.get(b"content-length", b"0") != b"0" or b"transfer-encoding" in request.headers
        return not has_body or self._viewers.is_known(request)

    def _top(self, request: Request, index: Action) -> None:
        if (key := _query(request).get("key")) is not None:
            self._people.action(self._sign_in)(request, key=key)
        elif b"text/html" in request.headers.get(b"accept", b""):
            answer_file(request, "index.html")
        else:
            self._models.check_knows()
            index(request)

    async def _sign_in(self, request: Request, key: str) -> None:
        try:
            session = await self._viewers.sign_in(key)
        except Unauthenticated:
            if b"text/html" not in request.headers.get(b"accept", b""):
                raise
            headers = "location: /#expired\r\n"
        else:
            is_tls = self._viewers.is_open or request.headers.get(b"x-forwarded-proto") == b"https"
            cookie = (
                f"{session.cookie_name}={session.cookie}; Path=/; Max-Age={session.seconds}; HttpOnly; SameSite=Strict"
            )
            headers = f"set-cookie: {cookie}{'; Secure' * is_tls}\r\nlocation: /#proof={session.proof}\r\n"
        request.answer(b"", 303, b"text/plain", PRIVATE + headers.encode())

    async def _snapshot(self, request: Request) -> None:
        viewer, parts = await self._viewers.viewer(request), []
        async with (
            self._people.cluster_of(viewer.name) as cluster,
            cluster.session.open(WATCH, Watch(), timeout_s=SNAPSHOT_S) as stream,
        ):
            while (item := await stream.receive()) is not None:
                parts.append(bytes(item.body))
            await stream.answer()
        request.answer(b"".join(parts), headers=PRIVATE)

    async def _events(self, request: Request) -> None:
        viewer = await self._viewers.viewer(request)
        if self._pages >= PAGES_MAX:
            raise Exhausted(f"{PAGES_MAX} pages are open at this node: close one, or open that of another node")
        task = asyncio.current_task()
        assert task is not None
        request.begin_stream(b"text/event-stream", PRIVATE + b"x-accel-buffering: no\r\n")
        request.left = partial(_cancel, task)
        self._pages += 1
        try:
            with suppress(IdunnoError):  # the page asks again, and hears the reason then
                async with (
                    self._people.cluster_of(viewer.name) as cluster,
                    cluster.session.open(WATCH, Watch(events=True), timeout_s=EVENTS_S) as stream,
                ):
                    while (item := await stream.receive()) is not None:
                        has_ended = viewer is not NOBODY and await self._viewers.viewer(request) != viewer
                        if has_ended or request.server_ends or not request.stream(bytes(item.body)):
                            break
        finally:
            self._pages -= 1
            request.end_stream()

    async def _model(self, request: Request, model: str) -> None:
        """What it takes, and its last days for those who may see them."""
        viewer, said = await self._viewers.viewer(request), dict[str, Any](inputs=None, labels=())
        if (signature := self._models.route(model).signature) is not None:
            said |= {"inputs": list(map(msgspec.structs.asdict, signature.inputs)), "pictures": bool(signature.image)}
        async with self._people.cluster_of(viewer.name) as cluster:
            with suppress(PermissionDenied):
                said["quality"] = await cluster.quality(model)
            if signature is not None and not signature.top_k:  # otherwise each answer has its labels
                with suppress(IdunnoError, TimeoutError):  # without a quorum, the page shows numbers
                    async with asyncio.timeout(STORE_S):
                        said["labels"] = (await cluster.signature(model)).labels
        _answer(request, said)

    async def _trainings(self, request: Request) -> None:
        """They lie in the store, so they are not part of the snapshot, which needs no quorum."""
        person, found = await self._viewers.person(request), None
        with suppress(IdunnoError, TimeoutError):
            async with asyncio.timeout(STORE_S), self._people.cluster_of(person.name) as cluster:
                found = (await cluster.trainings())[-TRAININGS_SHOWN:]
        _answer(request, {"trainings": found})

    async def _logs(self, request: Request) -> None:
        person, asked = await self._viewers.person(request), _query(request)
        since = asked.get("since", "")
        try:
            async with self._people.cluster_of(person.name) as cluster:
                found = await cluster.grep(
                    asked.get("pattern") or ".",
                    ignore_case=True,
                    since_ms=int(since) * 1000 if since.isascii() and since.isdigit() and len(since) < 12 else None,
                    nodes=asked.get("node", "").split(),
                    limit=LOG_LINES_MAX,
                )
        except InvalidArgument as error:
            # With the status 200, because browsers list each refused request in their console.
            return _answer(request, {"error": str(error), "code": error.code})
        said = {name: getattr(found, name) for name in ("counts", "seconds", "truncated", "unreachable", "gone")}
        return _answer(request, {"matches": await asyncio.to_thread(newest, found.matches), **said})

    async def _try(self, request: Request, model: str) -> None:
        if self._viewers.is_open:
            request.user = (await self._viewers.person(request, Role.USER)).name
        else:
            request.user = (await self._viewers.viewer(request)).name
        if not request.is_over:
            NativeRoutes(self._models).predict(request, model)

    async def _deploy(self, request: Request, model: str) -> None:
        """The body is a file, or a form with the files of a folder."""
        person, asked = await self._viewers.person(request, Role.USER), _query(request)
        began_s = self._models.clock()
        if name := asked.get("folder"):
            form = fields(request.body, request.headers.get(b"content-type", b""))
            files = {f"{name}/{field.file_name}": field.content for field in form}
            if not files:
                raise InvalidArgument(f"the folder {name[:80]} has no files")
        else:
            name = asked.get("file", "model.onnx")
            files = {name: request.body}
        async with self._people.cluster_of(person.name) as cluster, folder_of(files) as folder:
            info = await cluster.deploy(model, folder / name)
        workers = [worker.node for worker in info.workers if worker.state == "ready"]
        said = {"model": info.model, "version": info.version, "state": info.state, "workers": workers}
        _answer(request, said | {"seconds": round(self._models.clock() - began_s, 3)})


def _query(request: Request) -> dict[str, str]:
    return dict(parse_qsl(request.target.partition(b"?")[2].decode(errors="replace")))


def _answer(request: Request, value: Any) -> None:
    request.answer(msgspec.json.encode(value), kind=JSON, headers=PRIVATE)


def _cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()

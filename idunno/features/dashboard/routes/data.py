# The routes of the dashboard (docs/guides/monitoring.md).
#
# Rule 1: these routes authenticate the caller (viewers.py) and act with that user's rights.
# Rule 2: the node encodes snapshots and events. The gateway only forwards them, so an open page
#         barely slows inference requests.
from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from idunno.base.errors import (
    DeadlineExceeded,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    PermissionDenied,
    Unauthenticated,
)
from idunno.base.ids import APPLICATION_PREFIX
from idunno.features.audit.api import AUDIT, AuditQuery
from idunno.features.dashboard.api import WATCH, Watch
from idunno.features.dashboard.core.log_lines import newest
from idunno.features.dashboard.core.model_page import MODEL_PAGE
from idunno.features.dashboard.core.request_filter import filter_of
from idunno.features.dashboard.core.request_search import FIND_REQUESTS
from idunno.features.dashboard.routes.pages import PRIVATE, query_of, respond_json, serve_file
from idunno.features.dashboard.routes.tables import Tables
from idunno.features.dashboard.routes.viewers import ANONYMOUS, Viewers, cookie_prefix
from idunno.gateway.access.clients import UserClients, folder_of
from idunno.gateway.http.forms import fields
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import Action, HttpRoute
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.native.routes import NativeRoutes
from idunno.gateway.protocols.openai import routes as openai
from idunno.models.openai import CHAT, TRANSCRIPTIONS
from idunno.models.parameters import CONTRIBUTION_KINDS
from idunno.scheduler.api.calls import SET_STOPPED, ByModel, StopModel
from idunno.wire.calls import Role, receive_all

log = logging.getLogger("idunno.gateway")

SNAPSHOT_S: Final = 10.0
EVENTS_S: Final = 3_600.0
"""The lifetime of an event stream. The page then reconnects."""
STORE_S: Final = 2.0
"""The timeout for optional data."""
TRAININGS_SHOWN: Final = 20
PAGES_MAX: Final = 48
"""Each takes one of the address's 64 connections to the node."""
VIEWER_PAGES_MAX: Final = 16
"""So that no user can shut the others out."""
LOG_LINES_MAX: Final = 1_000
"""The limit on matching log lines per node. The newest are shown."""
_OWN_PATHS: Final = (b"/dashboard/", b"/api/")
_ONLY_OLLAMA: Final = ("options", "format", "keep_alive", "think")


class Dashboard:
    def __init__(self, service: InferenceService, clients: UserClients, *, needs_key: bool, is_tls: bool) -> None:
        self._service, self._clients, self._is_tls = service, clients, is_tls
        self._viewers = Viewers(clients, service.clock, is_open=needs_key)
        self._open_pages: Counter[str] = Counter()  # by viewer

    def routes(self, index: Action) -> Iterator[HttpRoute]:
        """`index` serves `/` to clients other than browsers."""
        action = self._clients.action
        yield HttpRoute("GET", "/", partial(self._root, index=index), Role.READER, early=True)
        yield HttpRoute("GET", "/dashboard/{name}", serve_file, Role.READER, early=True)
        yield HttpRoute(
            "GET",
            "/dashboard/views/{name}",
            lambda request, name: serve_file(request, f"views/{name}"),
            Role.READER,
            early=True,
        )
        yield HttpRoute("GET", "/api/snapshot", action(self._snapshot), Role.READER, early=True)
        yield HttpRoute("GET", "/api/events", action(self._events), Role.READER, early=True)
        yield HttpRoute("GET", "/api/models/{model}", action(self._model), Role.READER)
        yield HttpRoute("GET", "/api/models/{model}/log", action(self._model_log), Role.READER)
        yield HttpRoute("GET", "/api/models/{model}/page", action(self._model_page), Role.READER)
        yield HttpRoute("GET", "/api/models/{model}/settings", action(self._model_settings), Role.READER)
        yield HttpRoute("GET", "/api/applications/{model}", action(self._application), Role.READER)
        yield HttpRoute("GET", "/api/trainings", action(self._trainings), Role.READER)
        yield HttpRoute("GET", "/api/requests", action(self._requests), Role.READER)
        yield HttpRoute("GET", "/api/audit", action(self._audit), Role.READER)
        yield HttpRoute("GET", "/api/logs", action(self._logs), Role.READER, early=True)
        yield HttpRoute("POST", "/api/try/{model}", action(self._predict), Role.USER)
        yield HttpRoute("POST", "/api/chat", action(self._chat), Role.USER)
        yield HttpRoute("POST", "/api/deploy/{model}", action(self._deploy), Role.USER)
        yield HttpRoute("POST", "/api/restart/{model}", action(self._restart), Role.USER)
        yield HttpRoute("POST", "/api/rollback/{model}", action(self._rollback), Role.USER)
        yield HttpRoute("POST", "/api/stop/{model}", action(partial(self._set_stopped, stopped=True)), Role.USER)
        yield HttpRoute("POST", "/api/start/{model}", action(partial(self._set_stopped, stopped=False)), Role.USER)
        yield from Tables(self._service, self._clients, self._viewers).routes()

    def needs_no_key(self, request: Request) -> bool:
        """Called before a body is read."""
        if request.target.partition(b"?")[0] != b"/" and not request.target.startswith(_OWN_PATHS):
            return False
        has_body = request.headers.get(b"content-length", b"0") != b"0" or b"transfer-encoding" in request.headers
        return not has_body or self._viewers.was_signed_in(request)

    def _root(self, request: Request, index: Action) -> None:
        if (key := query_of(request).get("key")) is not None:
            self._clients.action(self._sign_in)(request, key=key)
        elif b"text/html" in request.headers.get(b"accept", b""):
            serve_file(request, "index.html")
        else:
            self._service.check_caught_up()
            index(request)

    async def _sign_in(self, request: Request, key: str) -> None:
        prefix, site = cookie_prefix(request), request.headers.get(b"sec-fetch-site")
        if prefix and (site == b"same-site" or request.headers.get(b"sec-fetch-dest", b"document") != b"document"):
            raise PermissionDenied("an app's page may not sign you in: paste your own link into the address bar")
        try:
            session = await self._viewers.sign_in(key)
        except Unauthenticated:
            if b"text/html" not in request.headers.get(b"accept", b""):
                raise
            headers = "location: /#expired\r\n"
        else:
            is_tls = self._is_tls or bool(prefix) or request.headers.get(b"x-forwarded-proto") == b"https"
            cookie = (
                f"{session.cookie_name}={session.cookie}; Path=/; Max-Age={session.seconds}; HttpOnly; SameSite=Strict"
            )
            headers = f"set-cookie: {prefix}{cookie}{'; Secure' * is_tls}\r\nlocation: /#proof={session.proof}\r\n"
        request.respond(b"", 303, b"text/plain", PRIVATE + headers.encode())

    async def _snapshot(self, request: Request) -> None:
        viewer = await self._viewers.viewer(request)
        async with (
            self._clients.cluster_of(viewer) as cluster,
            cluster.session.open(WATCH, Watch(), timeout_s=SNAPSHOT_S) as stream,
        ):
            content = await receive_all(stream)
        request.respond(bytes(content), headers=PRIVATE)

    async def _events(self, request: Request) -> None:
        viewer = await self._viewers.viewer(request)
        if self._open_pages[viewer.name] >= VIEWER_PAGES_MAX:
            raise Exhausted(f"you have {VIEWER_PAGES_MAX} dashboard pages open at this node: close one")
        if self._open_pages.total() >= PAGES_MAX:
            raise Exhausted(f"{PAGES_MAX} dashboard pages are open at this node: close one, or use another node")
        task = asyncio.current_task()
        assert task is not None
        request.begin_stream(b"text/event-stream", PRIVATE + b"x-accel-buffering: no\r\n")
        drained = asyncio.Event()
        request.on_disconnect, request.on_drain = task.cancel, drained.set
        self._open_pages[viewer.name] += 1
        try:
            async with (
                self._clients.cluster_of(viewer) as cluster,
                cluster.session.open(WATCH, Watch(events=True), timeout_s=EVENTS_S) as stream,
            ):
                while (item := await stream.receive()) is not None:
                    has_ended = viewer is not ANONYMOUS and await self._viewers.viewer(request) != viewer
                    if has_ended or request.server_is_stopping:
                        break
                    drained.clear()
                    if not request.stream(bytes(item.body)):
                        if request.method == b"HEAD":
                            break
                        await drained.wait()  # a client that stops reading is disconnected
        except IdunnoError as error:  # the page reconnects, and gets the reason if it lasts
            log.info("dashboard event stream ended", extra={"error": str(error)})
        finally:
            self._open_pages -= Counter([viewer.name])
            request.end_stream()

    async def _model(self, request: Request, model: str) -> None:
        """The model's inputs, and its drift and accuracy if the viewer may see it."""
        viewer, body = await self._viewers.viewer(request), dict[str, Any](inputs=None, labels=())
        if (signature := self._service.route(model).signature) is not None:
            body |= {"inputs": list(map(msgspec.structs.asdict, signature.inputs)), "pictures": bool(signature.image)}
            body |= {"schema": signature.schema, "chat": CHAT in signature.endpoints, "source": signature.source}
            body |= {"audio": TRANSCRIPTIONS in signature.endpoints, "samples": {}}
            body["route"] = signature.route
            body["contributions"] = signature.contributions is not False and signature.kind in CONTRIBUTION_KINDS
        async with self._clients.cluster_of(viewer) as cluster:
            if signature is None or not signature.stepwise:  # its rows are not sampled
                with suppress(PermissionDenied):
                    body["quality"] = await cluster.drift(model)
            if self._service.route(model).is_tracked:
                with suppress(IdunnoError, TimeoutError):  # the viewer may not see it, or there is no quorum
                    async with asyncio.timeout(STORE_S):
                        body["accuracy"] = (await cluster.accuracy(model)).document()
            if signature is not None and (signature.samples or not signature.top_k):
                with suppress(IdunnoError, TimeoutError):  # without a quorum, the page shows numbers
                    async with asyncio.timeout(STORE_S):
                        stored = await cluster.signature(model)  # only owners get its samples
                    body["samples"] = stored.samples
                    body["labels"] = () if signature.top_k else stored.labels  # or each prediction has its own
        respond_json(request, body)

    async def _model_log(self, request: Request, model: str) -> None:
        """A model's log. The query is the `cursor` of the last response."""
        user = await self._viewers.user(request)
        after = {node: _number(node, at) for node, at in query_of(request).items()}
        async with self._clients.cluster_of(user) as cluster:
            respond_json(request, await cluster.model_logs(model, after=after))

    async def _model_page(self, request: Request, model: str) -> None:
        async with self._clients.cluster_of(await self._viewers.viewer(request)) as cluster:
            respond_json(request, await cluster.session.call(MODEL_PAGE, ByModel(model), timeout_s=SNAPSHOT_S))

    async def _model_settings(self, request: Request, model: str) -> None:
        """They are apart from the rest of the page, because they need a quorum."""
        user = await self._viewers.user(request)
        try:
            async with asyncio.timeout(SNAPSHOT_S), self._clients.cluster_of(user) as cluster:
                info = await cluster.config(model)
        except TimeoutError:
            raise DeadlineExceeded("the settings cannot be read now: see `idunno status`") from None
        respond_json(request, {"model": info.model, "version": info.version, "settings": info.settings})

    async def _restart(self, request: Request, model: str) -> None:
        async with self._clients.cluster_of(await self._viewers.user(request, Role.USER)) as cluster:
            respond_json(request, {"nodes": await cluster.restart(model)})

    async def _rollback(self, request: Request, model: str) -> None:
        """Roll back to the version that the user has confirmed, so that two users who click at
        once do not go back twice."""
        async with self._clients.cluster_of(await self._viewers.user(request, Role.USER)) as cluster:
            respond_json(request, await cluster.rollback(model, _number("to", query_of(request).get("to", ""))))

    async def _set_stopped(self, request: Request, model: str, *, stopped: bool) -> None:
        """This does not wait for the processes, because the page shows them."""
        from idunno.client.connection.base import new_request

        async with self._clients.cluster_of(await self._viewers.user(request, Role.USER)) as cluster:
            respond_json(request, await cluster._call(SET_STOPPED, StopModel(model, stopped, new_request())))

    async def _application(self, request: Request, model: str) -> None:
        async with self._clients.cluster_of(await self._viewers.viewer(request)) as cluster:
            respond_json(request, {"accuracy": (await cluster.accuracy(APPLICATION_PREFIX + model)).document()})

    async def _trainings(self, request: Request) -> None:
        """Trainings are in the file store, so they are not part of the snapshot, which needs no
        quorum."""
        user, found = await self._viewers.user(request), None
        with suppress(IdunnoError, TimeoutError):
            async with asyncio.timeout(STORE_S), self._clients.cluster_of(user) as cluster:
                found = (await cluster.trainings())[-TRAININGS_SHOWN:]
        respond_json(request, {"trainings": found})

    async def _requests(self, request: Request) -> None:
        user, args = await self._viewers.user(request), query_of(request)
        wanted = filter_of(args.get("model", ""), args.get("status", ""))
        async with self._clients.cluster_of(user) as cluster:
            respond_json(request, await cluster.session.call(FIND_REQUESTS, wanted, timeout_s=SNAPSHOT_S))

    async def _audit(self, request: Request) -> None:
        user, args = await self._viewers.user(request), query_of(request)
        query = AuditQuery(
            user=args.get("user", ""),
            object=args.get("object", ""),
            action=args.get("action", ""),
            since_ms=_since_ms(args.get("since", "")),
        )
        async with self._clients.cluster_of(user) as cluster:
            respond_json(request, await cluster._call(AUDIT, query))

    async def _logs(self, request: Request) -> None:
        user, args = await self._viewers.user(request), query_of(request)
        try:
            async with self._clients.cluster_of(user) as cluster:
                found = await cluster.grep(
                    args.get("pattern") or ".",
                    ignore_case=True,
                    since_ms=_since_ms(args.get("since", "")),
                    nodes=args.get("node", "").split(),
                    limit=LOG_LINES_MAX,
                )
        except InvalidArgument as error:
            # With the status 200, because browsers list each refused request in their console.
            return respond_json(request, {"error": str(error), "code": error.code})
        body = {name: getattr(found, name) for name in ("counts", "seconds", "truncated", "unreachable", "gone")}
        return respond_json(request, {"matches": await asyncio.to_thread(newest, found.matches), **body})

    async def _predict(self, request: Request, model: str) -> None:
        if await self._may_predict(request):
            NativeRoutes(self._service).predict(request, model)

    async def _chat(self, request: Request) -> None:
        if _is_for_ollama(request):
            raise InvalidArgument(
                "Ollama's API is not served, and this path is the dashboard's: send the request in OpenAI's form to "
                "/v1/chat/completions; see `idunno docs openai-api`"
            )
        if await self._may_predict(request):
            openai.serve(request, self._service, CHAT)

    async def _may_predict(self, request: Request) -> bool:
        """False: the browser has left. Raises PermissionDenied, Unauthenticated."""
        if self._viewers.is_open:
            request.user = (await self._viewers.user(request, Role.USER)).name
        else:
            request.user = (await self._viewers.viewer(request)).name
        return not request.is_over

    async def _deploy(self, request: Request, model: str) -> None:
        """The body is a file, or a form with the files of a folder."""
        from idunno.client.deploy.request import DeployRequest, Listener
        from idunno.client.deploy.steps import run_deploy
        from idunno.client.serving.model_files import owner_of

        user, args = await self._viewers.user(request, Role.USER), query_of(request)
        began_s, keep_owner = self._service.clock(), args.get("keep_owner", "false")
        if keep_owner not in ("true", "false"):
            raise InvalidArgument(f"keep_owner is {keep_owner[:40]!r}: write true or false")
        if name := args.get("folder"):
            form = fields(request.body, request.headers.get(b"content-type", b""))
            files = {f"{name}/{field.file_name}": field.content for field in form}
            if not files:
                raise InvalidArgument(f"the folder {name[:80]} has no files")
        else:
            name = args.get("file", "model.onnx")
            files = {name: request.body}
        async with self._clients.cluster_of(user) as cluster, folder_of(files) as folder:
            before = await owner_of(cluster, model)
            # The form names the owner who would lose the model, and always sends the user's choice.
            asked = DeployRequest(model, folder / name, keep_owner=keep_owner == "true", may_take="keep_owner" in args)
            info = await run_deploy(cluster, asked, Listener())
        workers = [worker.node for worker in info.workers if worker.state == "ready"]
        body = {"model": info.model, "version": info.version, "state": info.state, "workers": workers}
        body |= {"owner": info.owner, "previous_owner": before or None}
        respond_json(request, body | {"seconds": round(self._service.clock() - began_s, 3)})


def _is_for_ollama(request: Request) -> bool:
    """Ollama has the same path. A plain body is valid for both, so the client's name counts."""
    if b"ollama" in request.headers.get(b"user-agent", b"").lower():
        return True
    try:
        names = msgspec.json.decode(request.body, type=dict[str, msgspec.Raw]).keys()
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:  # the OpenAI route says why
        return False
    return not names.isdisjoint(_ONLY_OLLAMA)


def _number(name: str, text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise InvalidArgument(f"the parameter {name[:40]!r} is {text[:40]!r}: write a whole number")
    return int(text)


def _since_ms(seconds: str) -> int | None:
    return int(seconds) * 1000 if seconds.isascii() and seconds.isdigit() and len(seconds) < 12 else None

# The routes /v1/files and /v1/batches (docs/integrations/openai-api.md).
#
# Rule 1: the gateway keeps nothing between requests, so any node answers for any file or batch.
from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal
from urllib.parse import parse_qsl

import msgspec

from idunno.base.errors import Conflict, IdunnoError, NotFound, PermissionDenied
from idunno.features.batches import api
from idunno.features.batches.api import Batch, ById, FileObject, Listing, NewBatch, Problem, Summary
from idunno.features.batches.core import names
from idunno.features.batches.core.check import URLS, problems_for
from idunno.features.batches.core.lines import BOM, NOT_JSON
from idunno.features.batches.routes.upload import Form, kept_s
from idunno.features.durable.routes import job_id
from idunno.gateway.access.access import Access
from idunno.gateway.access.clients import Connect, UserClients
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import FOR_JOBS, HttpRoute
from idunno.gateway.inference.core.calls import check_api
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.openai.routes import resolve
from idunno.models.openai import ApiError, Call
from idunno.models.options import BatchOptions
from idunno.wire.calls import Actor, Method, Role
from idunno.wire.http_keys import Rights, user_of

if TYPE_CHECKING:
    from idunno.client.api import Cluster

UPLOAD_PATH: Final = "/v1/files"
UPLOADS_MAX: Final = 8
DOWNLOADS_MAX: Final = 16
"""Large uploads, and downloads, at once. Each may hold 40 MiB."""
CALL_S: Final = 30.0
FILES_PAGE_MAX: Final = 500
BATCHES_PAGE_MAX: Final = 100
METADATA_BYTES_MAX: Final = 15 * 1024
"""It is stored in the job's options."""
CREATE_BYTES_MAX: Final = 1024 * 1024


class _Expiry(msgspec.Struct):
    seconds: int
    anchor: str | None = None


class _Create(msgspec.Struct):
    input_file_id: str
    endpoint: str
    completion_window: Literal["24h"]
    metadata: (
        Annotated[
            dict[Annotated[str, msgspec.Meta(max_length=64)], Annotated[str, msgspec.Meta(max_length=512)]],
            msgspec.Meta(max_length=16),
        ]
        | None
    ) = None
    output_expires_after: _Expiry | None = None


class BatchRoutes:
    def __init__(self, service: InferenceService, access: Access, connect: Connect) -> None:
        self._service, self._access, self._clients = service, access, UserClients(access, connect)
        self._uploads = UserClients(access, connect, UPLOADS_MAX)
        self._downloads = UserClients(access, connect, DOWNLOADS_MAX)

    def routes(self) -> Iterator[HttpRoute]:
        for method, path, work in (
            ("POST", UPLOAD_PATH, self._upload),
            ("GET", "/v1/files", self._files),
            ("GET", "/v1/files/{file}", self._file),
            ("DELETE", "/v1/files/{file}", self._delete),
            ("GET", "/v1/files/{file}/content", self._content),
            ("POST", "/v1/batches", self._create),
            ("GET", "/v1/batches", self._batches),
            ("GET", "/v1/batches/{batch}", self._batch),
            ("POST", "/v1/batches/{batch}/cancel", self._cancel),
        ):
            role = Role.READER if method == "GET" else Role.USER
            yield HttpRoute(method, path, self._clients.action(work), role, allow=FOR_JOBS)

    async def _user(self, request: Request) -> Actor:
        return await self._access.authenticate(request, may_be_placeholder=True)

    async def _ask[Q: msgspec.Struct, A: msgspec.Struct](self, request: Request, method: Method[Q, A], asked: Q) -> A:
        async with self._clients.cluster_of(await self._user(request)) as cluster:
            return await _call(cluster, method, asked)

    async def _upload(self, request: Request) -> None:
        user, form = await self._user(request), Form(request)
        file = names.FILE + job_id(user.name, request)
        async with (self._clients if request.upload is None else self._uploads).cluster_of(user) as cluster:
            put = await cluster.file_client.put(form.read, names.content_name(user.name, file), system=True)
            upload = api.Upload(file, put.version, form.filename, form.kept_s, form.check.summary())
            _respond(request, await _call(cluster, api.ADD_FILE, upload))

    async def _files(self, request: Request) -> None:
        page = await self._ask(request, api.FILES, _listing(request, FILES_PAGE_MAX, FILES_PAGE_MAX))
        _respond(request, _list(page.data, has_more=page.has_more))

    async def _file(self, request: Request, file: str) -> None:
        _respond(request, (await self._ask(request, api.GET_FILE, ById(file))).file)

    async def _delete(self, request: Request, file: str) -> None:
        await self._ask(request, api.DELETE_FILE, ById(file))
        _respond(request, {"id": file, "object": "file", "deleted": True})

    async def _content(self, request: Request, file: str) -> None:
        from idunno.features.batches.routes.download import download  # it loads the client

        async with self._downloads.cluster_of(await self._user(request)) as cluster:
            await download(request, cluster, await _call(cluster, api.GET_FILE, ById(file)))

    async def _create(self, request: Request) -> None:
        user = await self._user(request)
        given, job = _read_create(request.body), job_id(user.name, request)
        expiry = given.output_expires_after
        results_s = kept_s(expiry and expiry.seconds, expiry and expiry.anchor, "output_expires_after")
        async with self._clients.cluster_of(user) as cluster:
            try:  # a retry finds its batch, also after the file was deleted
                batch = await _call(cluster, api.GET_BATCH, ById(names.BATCH + job))
            except NotFound:
                upload = (await _call(cluster, api.GET_FILE, ById(given.input_file_id))).upload
                if upload is None:
                    raise ApiError("the input must be a file with the purpose `batch`", param="input_file_id") from None
                model, problems = self._check(upload.summary, given.endpoint, user_of(user), request.rights)
                chosen = BatchOptions(upload.id, upload.summary.requests, results_s, given.metadata)
                batch = await _call(cluster, api.CREATE, NewBatch(job, URLS[given.endpoint], model, chosen, problems))
        if (batch.input_file_id, batch.endpoint, batch.metadata) != (
            given.input_file_id,
            given.endpoint,
            given.metadata,
        ):
            raise Conflict(f"this key was used for another request, {batch.id}: a new batch needs a new key")
        _respond(request, batch)

    def _check(self, summary: Summary, endpoint: str, user: str, rights: Rights) -> tuple[str, list[Problem]]:
        """The model's own name, and why the batch fails. Raises an error that may pass."""
        model, problems = "", problems_for(summary, endpoint)
        try:
            if summary.model_line:
                route = resolve(self._service, summary.model, user, rights).route
                model = route.model
                check_api(route, URLS[endpoint])
        except IdunnoError as error:
            if error.http_status >= 500 or isinstance(error, PermissionDenied):
                raise
            code = "invalid_model" if model else "model_not_found"
            problems.append(Problem(code, str(error), summary.model_line, "body.model"))
        return model, sorted(problems, key=lambda one: one.line or 0)

    async def _batches(self, request: Request) -> None:
        page = await self._ask(request, api.BATCHES, _listing(request, 20, BATCHES_PAGE_MAX))
        _respond(request, _list(page.data, has_more=page.has_more))

    async def _batch(self, request: Request, batch: str) -> None:
        _respond(request, await self._ask(request, api.GET_BATCH, ById(batch)))

    async def _cancel(self, request: Request, batch: str) -> None:
        _respond(request, await self._ask(request, api.CANCEL_BATCH, ById(batch)))


async def _call[Q: msgspec.Struct, A: msgspec.Struct](cluster: Cluster, method: Method[Q, A], asked: Q) -> A:
    return await cluster.session.call(method, asked, timeout_s=CALL_S)


def _respond(request: Request, body: object) -> None:
    if not request.is_over:
        request.respond_json(body)


def _read_create(body: bytes) -> _Create:
    if len(body) > CREATE_BYTES_MAX:
        raise ApiError("the request is too large: upload the batch's requests to /v1/files", 413)
    try:
        fields = msgspec.json.decode(body.removeprefix(BOM), type=dict[str, Any])
    except NOT_JSON as error:
        raise ApiError(f"the body is not a JSON object: {error}") from error
    given = Call(fields).read(_Create)
    if len(msgspec.json.encode(given.metadata)) > METADATA_BYTES_MAX:
        raise ApiError(f"the metadata has more than {METADATA_BYTES_MAX:,} bytes", param="metadata")
    if given.endpoint not in URLS:
        raise ApiError(f"the endpoint must be one of {', '.join(URLS)}", param="endpoint")
    return given


def _listing(request: Request, default: int, limit_max: int) -> Listing:
    query = dict(parse_qsl(request.target.partition(b"?")[2].decode(errors="replace")))
    limit, order = query.get("limit", str(default)), query.get("order", "desc")
    if not (limit.isascii() and limit.isdigit() and len(limit) < 10 and int(limit)):
        raise ApiError("the limit must be a positive whole number", param="limit")
    if order not in ("asc", "desc"):
        raise ApiError("the order must be asc or desc", param="order")
    return Listing(min(int(limit), limit_max), query.get("after", ""), order == "asc", query.get("purpose", ""))


def _list(data: Sequence[FileObject | Batch], *, has_more: bool) -> dict[str, Any]:
    first, last = (data[0].id, data[-1].id) if data else (None, None)
    return {"object": "list", "data": data, "first_id": first, "last_id": last, "has_more": has_more}

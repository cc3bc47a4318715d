"""An app's declared route as a model: a row is a JSON body, and its output the response."""

from __future__ import annotations

import asyncio
import time
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import wait
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from idunno.base.errors import ModelFailed
from idunno.base.text import one_line, some_of
from idunno.models.hosted.web import NO_ROUTE, WebRequest, path_and_query
from idunno.models.kinds.interface import RowsRejected
from idunno.runner.adapters.built_in import BuiltInPredictor
from idunno.runner.interface import timeouts
from idunno.runtimes.common import openapi
from idunno.runtimes.web.common.responses import Response, collect
from idunno.runtimes.web.common.running import RunningApp

ROWS_AT_ONCE: Final = 8
"""So that an app which waits for a database is kept busy, and its pool has room for requests."""
REUSE_S: Final = 1.0
ASK_S: Final = 5.0
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


async def fetch(host: RunningApp, method: str, target: str, body: bytes = b"", name: str = "") -> Response:
    """`name`: another Host header than that of rows. Raises ModelFailed as `collect` does."""
    (path, query), name = path_and_query(target), name or host.name
    headers = [
        (b"host", name.encode()),
        (b"content-type", b"application/json"),
        (b"content-length", b"%d" % len(body)),
    ]
    request = WebRequest(method, path, query, headers, client=("0.0.0.0", 0), server=(name, 80))
    return await collect(host, request, body)


def ask(app: RunningApp, method: str, target: str, body: bytes = b"", name: str = "") -> Response:
    """`fetch` during a load, from another thread. The status is 0 if there is no response."""
    deadline_s = timeouts.load_clock_s() + ASK_S
    asking = app.begin(fetch(app, method, target, body, name))
    while not asking.done() and (left_s := deadline_s - timeouts.load_clock_s()) > 0:
        wait([asking], left_s)
    if asking.cancel():
        return Response()
    try:
        return asking.result()
    except ModelFailed:
        return Response()


class Documented(NamedTuple):
    """What an app's OpenAPI document says about its declared route."""

    fields: dict[str, Any] | None = None  # the schemas of a row's fields; None: it has no such POST route
    post_routes: Sequence[str] = ()
    has_path: bool = False


def documented_fields(read_document: Callable[[], Any], route: str, warnings: list[str]) -> Documented:
    try:
        if not isinstance(document := read_document(), dict):
            return Documented()
        routes = openapi.post_routes(document)
        if (operation := routes.get(route.partition("?")[0])) is None:
            return Documented(None, list(routes), route in document.get("paths", ()))
        if why := openapi.why_no_rows(operation):
            warnings.append(f"{route} {why}, but jobs and `idunno predict` send each row as a JSON body")
        return Documented(openapi.fields(document, operation))
    except Exception as error:  # noqa: BLE001 - an app serves well without a valid schema
        traceback.print_exception(error)
        warnings.append(f"its OpenAPI schema cannot be read ({type(error).__name__}), so column types are inferred")
        return Documented()


def no_such_route(route: str, known: Sequence[str]) -> ModelFailed:
    return ModelFailed(f"the app has no POST route {route}" + (f", only {some_of(known)}" if known else ""))


def predictor_of(host: RunningApp, route: str, fields: dict[str, Any], warnings: list[str]) -> BuiltInPredictor:
    return BuiltInPredictor(
        Route(host, route) if route else _refuse,
        "values",
        independent="each row is a request of its own",
        schema=openapi.columns(fields),
        unions=openapi.unions(fields),
        samples=openapi.samples(fields),
        warnings=warnings,
        web=host,
        route=route,
    )


def _refuse(rows: list[Any]) -> NoReturn:
    raise RowsRejected(dict.fromkeys(range(len(rows)), NO_ROUTE))


class Route:
    """The `predict` of a web app."""

    def __init__(self, host: RunningApp, target: str) -> None:
        self._host, self._target = host, target
        self._accepted: list[tuple[bytes, Response]] = []
        """The other rows of a batch with rejected ones. The next call asks for just these."""
        self._accepted_s = 0.0

    def __call__(self, rows: list[Any]) -> list[Any]:
        bodies, accepted, self._accepted = list(map(_encode, rows)), self._accepted, []
        if bodies == [body for body, _ in accepted] and time.monotonic() < self._accepted_s + REUSE_S:
            return [response.value() for _, response in accepted]
        responses = self._host.wait(self._post_all(bodies))
        if rejected := {at: self._error(one) for at, one in enumerate(responses) if one.status >= 300}:
            self._accepted = [(bodies[at], one) for at, one in enumerate(responses) if at not in rejected]
            self._accepted_s = time.monotonic()
            raise RowsRejected(rejected)
        return [one.value() for one in responses]

    async def _post_all(self, bodies: list[bytes]) -> list[Response]:
        waiting, responses, turn = enumerate(bodies), dict[int, Response](), asyncio.Lock()

        async def post_next() -> None:
            for at, body in waiting:
                async with turn:  # one row for each turn of the loop, since a handler may never await
                    await asyncio.sleep(0)
                try:
                    responses[at] = await fetch(self._host, "POST", self._target, body)
                except ModelFailed as error:
                    responses[at] = Response(502, body=bytearray(str(error).encode()))

        await asyncio.gather(*(post_next() for _ in bodies[: min(ROWS_AT_ONCE, self._host.threads)]))
        return [responses[at] for at in range(len(bodies))]

    def _error(self, response: Response) -> str:
        return f"{self._target} responds {response.status}: {one_line(response.body.decode(errors='replace'))}"

"""Small apps, requests to them, and the wait for their sleep."""

from __future__ import annotations

import http.client
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import idunno
from bench.support.online_load import HttpCluster
from tests.cluster.harness import until
from tests.containers.engine import write_files

REQUEST_S = 300
SERVER = """
async def app(scope, receive, send):
    if scope["type"] == "http":
        body = respond().encode()
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": body})
"""


class Outcome(NamedTuple):
    """That of one request."""

    seconds: float
    body: str
    failure: str = ""


def app_folder(cluster: HttpCluster, name: str, source: str) -> Path:
    """A project whose `main:app` responds with what `respond` of the source returns."""
    return write_files(cluster.directory / "apps" / name, {"main.py": source + SERVER, "requirements.txt": ""})


def ignore(note: str) -> None:
    """Takes the notes of a deploy, which would bury the figures."""


def request(address: str, path: str, method: str = "GET") -> Outcome:
    """On a new connection, and without a retry."""
    began_s = time.monotonic()
    try:
        with closing(http.client.HTTPConnection(address, timeout=REQUEST_S)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            body = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return Outcome(time.monotonic() - began_s, "", repr(error))
    failure = "" if response.status == http.HTTPStatus.OK else f"{response.status} {body}"
    return Outcome(time.monotonic() - began_s, body, failure)


def succeeded(outcome: Outcome) -> Outcome:
    if outcome.failure:
        raise SystemExit(f"a request has failed: {outcome.failure}")
    return outcome


def print_failures(outcomes: Sequence[Outcome]) -> int:
    """Returns their number."""
    failures = Counter(one.failure for one in outcomes if one.failure)
    print(f"failed requests: {failures.total()} of {len(outcomes):,} (target: 0)")
    for failure, count in failures.most_common():
        print(f"  {count} times: {failure}")
    return failures.total()


def until_all_sleep(client: idunno.Cluster) -> None:
    try:
        until(lambda: all(model.asleep for model in client.models()), "the sleep of all apps", timeout_s=90)
    except AssertionError as error:
        awake = {model.model: model.why_awake for model in client.models() if not model.asleep}
        raise SystemExit(f"these apps do not sleep: {awake}") from error

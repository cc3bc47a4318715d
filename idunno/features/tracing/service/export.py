# Sends traces to the collector that $IDUNNO_OTLP specifies.
#
# Rule 1: the "sampled" flag of the caller's `traceparent` decides what is exported. The receiving
#         node exports a request, or a job once it has ended.
# Rule 2: nothing is queued. What the collector rejects is lost; this is logged once.
from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.features.tracing.api import Trace
from idunno.features.tracing.core.otlp import encode_traces

log = logging.getLogger("idunno.node")

EVERY_S: Final = 2.0
"""A gateway keeps 1,000 traced requests, so up to 500 a second are all sent."""
POST_S: Final = 5.0


def collector_url(given: str) -> str:
    """Where traces are posted; "" if nothing is given. Raises InvalidArgument."""
    if given and not re.fullmatch(
        r"https?://(\[[0-9a-fA-F:]+\]|[A-Za-z0-9._-]+)(:[0-9]{1,5})?(/[A-Za-z0-9._/-]*)?", given
    ):
        raise InvalidArgument("$IDUNNO_OTLP is not the address of a collector: write it as http://HOST:4318")
    return given and f"{given.rstrip('/').removesuffix('/v1/traces')}/v1/traces"


async def export_traces(url: str, take: Callable[[], Awaitable[list[Trace]]]) -> None:
    """`take` gives the traces that have ended since it was last called."""
    problem = ""
    while True:
        await asyncio.sleep(EVERY_S)
        if traces := await take():
            before, problem = problem, await asyncio.to_thread(post, url, traces)
            if problem and not before:
                log.warning("traces are not exported", extra={"error": problem})
            elif before and not problem:
                log.info("traces are exported again")


def post(url: str, traces: list[Trace]) -> str:
    """Returns why the collector did not accept them; "" if it did. Redirects are not followed."""
    import http.client  # most nodes never need it
    from urllib.parse import urlsplit

    parts = urlsplit(url)
    kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
    connection = kind(parts.netloc, timeout=POST_S)
    try:
        connection.request("POST", parts.path, encode_traces(traces), {"Content-Type": "application/json"})
        status = connection.getresponse().status
    except (OSError, http.client.HTTPException, UnicodeError) as error:
        return str(error) or type(error).__name__
    finally:
        connection.close()
    return "" if status // 100 == 2 else f"the collector returned {status}"

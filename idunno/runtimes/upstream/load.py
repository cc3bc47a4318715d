# Makes a Predictor of servers that the user runs.
#
# Rule 1: only a version's first load contacts them, so a server that is down later fails no load.
#         The signature keeps the model's name, in case a server gets another model.
from __future__ import annotations

import asyncio
import dataclasses
import os
import ssl
import threading
from collections.abc import Callable
from functools import partial

from idunno.base.errors import ModelFailed
from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.kinds.upstream import CA_VARIABLE, FILE, PREFIX, TASKS, Upstream, decode, read_address
from idunno.models.openai import Call, Steps
from idunno.runner.adapters.built_in import BuiltInPredictor, extended
from idunno.runner.interface import timeouts
from idunno.runtimes.upstream.check import checked
from idunno.runtimes.upstream.handlers import Served, handle
from idunno.runtimes.upstream.relay import Relay
from idunno.runtimes.upstream.rows import predictor


def load(setup: Setup) -> Predictor:
    upstream, loop = decode((setup.folder / FILE).read_bytes()), asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="servers", daemon=True).start()
    relay = Relay(upstream, os.environ[upstream.key_env] if upstream.key_env else "", loop, _tls(upstream))
    if (stored := setup.signature) is None:
        served = checked(relay, upstream)
    else:
        served = Served(stored.source.removeprefix(PREFIX), stored.token_limit)
    return relayed(relay, upstream, served, timeouts.call_s(None))


def relayed(
    relay: Relay,
    upstream: Upstream,
    served: Served,
    call_s: float,
    watch: Callable[[Call, Steps], Steps] = lambda call, steps: steps,
) -> BuiltInPredictor:
    """`watch` wraps the steps of each call."""

    def open_call(endpoint: str, call: Call) -> Steps:
        return watch(call, handle(relay, served, endpoint, call))

    handlers = {api: partial(open_call, api) for task in upstream.tasks for api in TASKS[task]}
    rows = predictor(relay, served.model, handlers, upstream.batch_requests * len(upstream.addresses), call_s)
    return dataclasses.replace(
        extended(rows),
        task=upstream.tasks[0],
        handlers=handlers,
        source=PREFIX + served.model,
        token_limit=served.token_limit,
    )


def _tls(upstream: Upstream) -> ssl.SSLContext | None:
    if not any(read_address(one).is_tls for one in upstream.addresses):
        return None
    context = ssl.create_default_context()
    try:
        if CA_VARIABLE in os.environ:
            context.load_verify_locations(os.environ[CA_VARIABLE])
    except OSError as error:
        raise ModelFailed(f"{CA_VARIABLE} of this node must name a PEM file of certificates: {error}") from error
    return context

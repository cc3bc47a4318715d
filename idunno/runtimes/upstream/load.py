# Makes a Predictor of servers that the user runs.
#
# Rule 1: only a version's first load contacts them, so a server that is down later fails no load.
#         The signature keeps the model's name, in case a server gets another model.
from __future__ import annotations

import dataclasses
import os
import ssl
from functools import partial

from idunno.base.errors import ModelFailed
from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.kinds.upstream import CA_VARIABLE, FILE, PREFIX, TASKS, Upstream, decode, read_address
from idunno.runtimes.upstream.check import checked_model
from idunno.runtimes.upstream.handlers import handle
from idunno.runtimes.upstream.relay import Relay
from idunno.runtimes.upstream.rows import predictor


def load(setup: Setup) -> Predictor:
    upstream = decode((setup.folder / FILE).read_bytes())
    relay = Relay(upstream, os.environ[upstream.key_env] if upstream.key_env else "", _tls(upstream))
    model = checked_model(relay, upstream) if setup.signature is None else setup.signature.source.removeprefix(PREFIX)
    handlers = {api: partial(handle, relay, model, api) for task in upstream.tasks for api in TASKS[task]}
    rows = predictor(relay, model, handlers, upstream.batch_requests * len(upstream.addresses))
    return dataclasses.replace(rows, task=upstream.tasks[0], handlers=handlers, source=PREFIX + model)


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

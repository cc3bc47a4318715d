"""The CPU time that the audit hook for refusals adds to a call.

    python -m bench hosting audit_hook

A hook cannot be removed, so forked processes with and without it take turns. Apps are called
directly, without a server, which overstates the hook's share of a request.
"""

from __future__ import annotations

import copy
import io
import multiprocessing
import sys
import time
import timeit

import fastapi
import flask
import pandas as pd
from werkzeug.test import create_environ

from idunno.features.refusals.runner.hooks import audit_hook
from idunno.features.refusals.runner.reporter import Reporter
from idunno.sandbox.child.restrictions import Restrictions

ROUNDS = 40
BODY = b'{"a": 1}'
ENVIRON = create_environ("/", method="POST", data=BODY, content_type="application/json")
SCOPE = {"type": "http", "method": "POST", "path": "/", "query_string": b""}
NESTED = {number: [1, {"a": "b"}] for number in range(20)}
asgi, wsgi = fastapi.FastAPI(), flask.Flask(__name__)
wsgi.post("/")(lambda: flask.request.json)


@asgi.post("/")
async def echo(row: dict):
    return row


async def exchange(message=None):
    return {"type": "http.request", "body": BODY}


def fastapi_request():
    """It never waits, so it needs no loop, whose start would raise audit events of its own."""
    list(asgi(SCOPE | {"headers": [(b"content-type", b"application/json")]}, exchange, exchange).__await__())


def flask_request():
    list(wsgi(ENVIRON | {"wsgi.input": io.BytesIO(BODY)}, lambda *_: None))


def pandas_model():
    frame = pd.DataFrame([{"a": 1, "b": "X", "c": 2.0}])
    pd.get_dummies(frame.assign(b=frame["b"].str.lower())).astype(float).sum(axis=1).tolist()


def deepcopy():
    copy.deepcopy(NESTED)


def best_us(call, has_hook):
    if has_hook:
        sys.addaudithook(audit_hook(Reporter(Restrictions("", False, ()), "", [])))
    return min(timeit.repeat(call, timer=time.thread_time, repeat=40, number=3)) / 3 * 1e6


def main():
    for call in (fastapi_request, flask_request, pandas_model, deepcopy):
        with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
            times = pool.starmap(best_us, [(call, False), (call, True)] * ROUNDS, chunksize=1)
        plain, hooked = min(times[::2]), min(times[1::2])
        print(f"{call.__name__:16} {plain:7.1f} µs, with the hook {hooked:7.1f} µs ({hooked / plain - 1:+.1%})")


if __name__ == "__main__":
    main()

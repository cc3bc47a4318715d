"""Checks a table through the gate, against a model in this process."""

from __future__ import annotations

from types import SimpleNamespace

import joblib
from msgspec.structs import replace

from idunno.client.connection.base import Deadline
from idunno.client.serving.predictions import encoded
from idunno.features.expect.client.check import Expectation
from idunno.features.expect.client.table import read
from idunno.features.notebook.client.gate import Gate
from idunno.ipc.control import Answer
from idunno.runner.requests import answer_example
from idunno.scheduler.api.example_check import ExampleAnswer
from idunno.worker.hosting.example_check import ExampleCheck
from tests.support.python_models import Served


async def check(served, expect, **waiting):
    """What the user is told, if the version passes. `waiting`: fields of the worker's answers."""

    async def answer(rows, kind, timeout_s):
        return answer_example(served.child.model(), Answer(rows, kind, timeout_s))

    async def call(method, step, deadline=None, timeout_s=None):
        found = await worker.take(step)
        return ExampleAnswer() if found is None else replace(found, node="n1", **waiting)

    worker, told = ExampleCheck(), []
    expectation = Expectation(read(expect, encoded), encoded, told.append)
    gate = Gate(SimpleNamespace(_call=call, session=SimpleNamespace(call=call)), "m", 1, Deadline(None, 60))
    await gate.during(worker.run(SimpleNamespace(answer=answer), served.signature), [expectation.check])
    return "\n".join(told + gate.results)


def served_from(model, folder):
    joblib.dump(model, folder / "saved.joblib")
    return Served(folder / "saved.joblib", folder)


def as_csv(table, folder):
    table.to_csv(folder / "rows.csv")
    return folder / "rows.csv"

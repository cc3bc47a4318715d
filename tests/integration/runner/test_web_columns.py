"""How a job's columns reach the fields of an app, and what a deploy sees of its pickles."""

# ruff: noqa: F811 - `load` is a fixture
import json
import os
import pickle
from functools import partial

import pandas as pd
import pytest

from idunno.ipc.control import Count, Run
from idunno.models.options import Options, encode
from idunno.runner.jobs.planning import plan_job
from idunno.runner.jobs.tasks import Tasks
from idunno.runner.jobs.time_slicer import TimeSlicer
from idunno.worker.tasks.first_outputs import note_on_outputs
from tests.integration.runner.web_apps import FASTAPI, FLASK, load  # noqa: F401 - a fixture
from tests.support.samples.fitted_models import files_of

ECHO = """
class Row(pydantic.BaseModel):
    zip_code: str = ""
    tenure: int = 0
    spend: int | float = 0
    sizes: float | list[float] = 0
@app.post("/predict")
def predict(row: Row): return list(dict(row).values())
"""


class Job:
    """A planned job in this process."""

    def __init__(self, folder, model, content, kind="csv", **chosen):
        path, options = folder / "input", encode(Options(**chosen))
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        self._model, self._out = model, folder / "output"
        self._tasks = Tasks(lambda: False, TimeSlicer(), lambda call: call())
        count = plan_job(model, Count(str(path), kind, "2", options), self._tasks.sources, self._tasks.in_thread)
        self.rows, self.note = count.queries, count.note
        self._request = partial(Run, str(path), kind, rules=count.rules, options=options, plan=count.plan)

    async def run(self, rows):
        return self._tasks.run(self._model, self._request(rows.start, rows.stop, str(self._out), with_notes=True))

    async def outputs(self):
        await self.run(range(self.rows))
        return [line.get("output") for line in map(json.loads, self._out.read_bytes().splitlines())]


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize(
    "header", [("zip_code", "tenure", "spend", "sizes"), ("Zip Code", "Tenure (months)", "SPEND", "Sizes")]
)
@pytest.mark.sampled
async def test_columns_fill_their_fields_in_every_format(load, tmp_path, header, is_kept):
    model, rows = load(FASTAPI, ECHO, route="/predict"), [["1.10", 5, 10, 1], ["12", 7, 20.5, 2]]
    for kind, content in files_of(pd.DataFrame(rows, columns=header)).items():
        job = Job(tmp_path, model, content, kind, keep=header if is_kept else ())
        assert (await job.outputs(), job.note) == (rows, ""), kind


async def test_a_field_of_several_types_takes_json_and_its_default(load, tmp_path):
    job = Job(tmp_path, load(FASTAPI, ECHO, route="/predict"), 'tenure,spend,sizes\n1,,"[1, 2]"\n2,3,4\n')
    assert await job.outputs() == [["", 1, 0, [1, 2]], ["", 2, 3, 4]]


async def test_the_exact_name_wins_and_two_others_are_an_error(load, tmp_path):
    model = load(FASTAPI, ECHO, route="/predict")
    assert await Job(tmp_path, model, "Tenure,tenure\n1,2\n").outputs() == [["", 2, 0, 0]]
    assert await Job(tmp_path, model, "Tenure,TENURE\n1,2\n").outputs() == [None]


def test_only_the_fields_without_a_column_are_named(load, tmp_path):
    note = Job(tmp_path, load(FASTAPI, ECHO, route="/predict"), "zip_code,months,sizes\n,1,2\n").note
    assert [name in note for name in ("tenure", "spend", "months", "zip_code", "sizes")] == [True] * 3 + [False] * 2


def flask_route(load, result):
    return load(FLASK, f"from flask import request\napp.post('/predict')(lambda: {result})", route="/predict")


async def test_an_app_without_a_schema_gets_kept_columns_but_no_dropped_ones(load, tmp_path):
    model, table = flask_route(load, "[request.json.get('spend', 0)]"), "tenure,spend\n1,5\n"
    assert await Job(tmp_path, model, table, keep=("spend",), drop=("spend",)).outputs() == [[0]]
    job = Job(tmp_path, model, table, keep=("spend",))
    assert (await job.outputs(), job.note) == ([[5]], "")


@pytest.mark.parametrize(
    ("result", "cells", "has_note"),
    [
        ("[request.form.get('x', 0)]", range(20), True),
        ("{'error': 'no model'}", range(3), True),
        ("({'y': 1}, 200 if request.json['x'] else 400)", range(3), True),
        ("[request.json['x'] == 19]", range(20), False),
        ("[request.json['x']]", [1, 1, 1], False),
        ("({}, 500)", range(3), False),
    ],
)
async def test_one_output_for_rows_that_differ_gets_a_note(load, tmp_path, result, cells, has_note):
    job = Job(tmp_path, flask_route(load, result), "x,z\n" + "".join(f"{cell},0\n" for cell in cells))
    assert bool(await note_on_outputs(job.run, job.rows, lambda rows: 0)) == has_note


async def test_slow_rows_are_not_run_for_a_note():
    assert not await note_on_outputs(pytest.fail, 100, lambda rows: rows * 30e6)


@pytest.mark.parametrize(("call", "named"), [("read()", ["used"]), ("app.get('/')(read)", ["other", "used"])])
def test_a_pickle_of_another_release_is_seen_behind_any_path(load, tmp_path, call, named):
    for name in ("used", "other"):
        (tmp_path / f"{name}.pkl").write_bytes(pickle.dumps({"_sklearn_version": "1.2.2"}))
    os.environ["MODEL"] = "used.pkl"
    source = """
        import os, pickle
        def read():
            with open(os.environ["MODEL"], "rb") as file:
                return pickle.load(file)
    """
    (mismatch,) = load(FLASK, source, call).signature.mismatches
    assert [name for name in ("other", "used") if f"{name}.pkl" in mismatch] == named

"""Sends a case's table along each path from a user to a model."""

from __future__ import annotations

import json
import tempfile
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

import idunno
from idunno.client.serving.predictions import Prediction
from idunno.features.streams.core.brokers import Message
from tests.cluster.paths.cases import KEPT


class Paths:
    """Each path's method takes a case and the name of its model or application. It returns the
    results as a table, and the errors by row."""

    def __init__(self, client, kafka, folder):
        self.client, self.kafka, self.folder = client, kafka, folder

    def deploy(self, name, path):
        path.with_suffix(".requirements.txt").touch()  # the node's own packages, so that no index is asked
        self.client.deploy(name, path)

    def request(self, case, target):
        """A bad row fails its whole request, so each is sent alone."""
        errors = {}
        for row in case.bad_rows:
            try:
                self.client.predict(target, case.rows.iloc[[row]])
            except idunno.IdunnoError as error:
                errors[row] = str(error)
        return self.client.predict(target, case.rows.drop(index=list(case.bad_rows))).to_arrow(), errors

    def stream(self, case, target):
        """Each row is a message, in the JSON of Python's standard library, which has Infinity."""
        source, scored, dead = (target + suffix for suffix in ("-in", "-out", "-out.dlq"))
        for topic in (source, scored, dead):
            self.kafka.create(topic)
        values = [json.dumps(row, default=str).encode() for row in pa.table(case.rows).to_pylist()]
        self.kafka.write(source, [Message(value, b"%d" % row) for row, value in enumerate(values)])
        self.client.add_stream(target, target, source=self.kafka.url(source), target=self.kafka.url(scored), wait=False)
        try:
            responses = self.kafka.read(scored, len(values) - len(case.bad_rows))
            dead_letters = self.kafka.read(dead, len(case.bad_rows))
        finally:
            self.client.remove_stream(target)
        outputs = [output for message in responses for output in json.loads(message.value)["outputs"]]
        errors = {int(message.key): dict(message.headers)["idunno-error"].decode() for message in dead_letters}
        return Prediction(target, 1, outputs).to_arrow(), errors

    def job(self, case, target):
        """It has two tasks."""
        return with_errors(
            self.client.infer(target, case.keyed_rows, keep=KEPT, batch_size=3, max_errors="100%").to_arrow()
        )

    def dataset(self, case, target):
        return with_errors(pq.read_table(self.part(case, target, "parquet")))

    def load(self, case, target):
        model = idunno.load(case.model, keep=KEPT, on_error="column")
        return with_errors(model.predict(pa.table(case.keyed_rows)))

    def part(self, case, target, format, keep=KEPT):
        """Score the table as a dataset of one file. Returns the path of the only part."""
        source, output = (Path(tempfile.mkdtemp(dir=self.folder)) for _ in range(2))
        (case.keyed_rows if keep else case.rows).to_parquet(source / "rows.parquet")
        size = len(case.rows)  # else the measured cost of a row decides how the file is split
        job = self.client.infer(
            target,
            f"file://{source}/",
            output=f"file://{output}/",
            keep=keep,
            format=format,
            batch_size=size,
            max_errors="100%",
        )
        assert job.wait().state == "success", job.report()
        (part,) = output.glob("rows.*")
        return part


def with_errors(table):
    """The table, and the cells of its error column by row."""
    cells = table["error"].to_pylist() if "error" in table.column_names else []
    return table, {row: cell for row, cell in enumerate(cells) if cell is not None}

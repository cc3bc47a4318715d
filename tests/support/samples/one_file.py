"""One file of a dataset, which the shipped code divides, copies and reads in this process."""

from __future__ import annotations

import os
from contextlib import closing
from itertools import count

from idunno.inputs.common.rows import Bad, Budget
from idunno.inputs.tensors.feeds import feeds
from idunno.jobs.datasets.sizing import RowCost, RunCapacity, Sizer
from idunno.jobs.store import Entry
from idunno.models import options
from idunno.models.signature import Signature, TensorSpec
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.runner.datasets.inspection import inspect
from idunno.runner.datasets.reading import SplitReader
from idunno.runner.jobs.sources import read_chunks
from idunno.worker.datasets import source as sources
from idunno.worker.storage.scratch import Scratch

SIGNATURE = Signature("python", (TensorSpec("x", "float64", (None, 2), 0, columns=("a", "b")),), ())
OPTIONS = options.Options(keep=("id",))


class OneFile:
    """A store and an inspector."""

    def __init__(self, folder, kind, content):
        self.folder, self.kind, self.content = folder, kind, content
        self.file = Entry("t", len(content), "1")
        self.fetched = []

    async def fetch(self, folder, copies, path):
        self.fetched.append(sum(copy.end - copy.start for copy in copies))
        with open(self.folder / path, "r+b") as file:  # noqa: ASYNC230
            for copy in copies:
                os.pwrite(file.fileno(), self.content[copy.start : copy.end], copy.offset)

    async def inspect(self, request):
        return inspect(request)

    async def rows(self, size=0):
        """Read in splits of this size, or as one."""
        with closing(ThreadOffload(1, "test")) as offload:
            scratch = Scratch(RealDisk(str(self.folder), offload), ".")
            source = sources.Source(
                self, "", self.kind, SIGNATURE, options.encode(OPTIONS), scratch, sources.Inspectors(self, self)
            )
            spans, rows = [None], []
            if size:
                spans = Sizer(RowCost(1, 1, 1, 1), 1, RunCapacity(1), size).spans(
                    await source.layout(self.file, source.piece([self.file], {})), 0
                )
            for piece in (source.piece([self.file], {}, span) for span in spans):
                async with scratch.file() as path:
                    await source.copy([self.file], piece, path)
                    rows += _read(str(self.folder / path), piece)
        assert not list(self.folder.iterdir())
        return rows


def _read(path, piece):
    with closing(SplitReader(path, piece, SIGNATURE, OPTIONS)) as reader:
        for chunk in read_chunks(reader, range(reader.count()), Budget()):
            if piece.kind == "shards":
                yield from zip(
                    chunk.ids, (row.error if isinstance(row, Bad) else row.content for row in chunk.rows), strict=True
                )
                continue
            groups, _ = feeds(chunk, SIGNATURE)
            values = {
                at: repr(row)
                for one in groups
                for at, row in zip(one.indices, one.arrays(SIGNATURE.inputs)["x"].tolist(), strict=True)
            }
            yield from zip(chunk.ids, chunk.kept["id"].to_pylist(), map(values.get, count()), strict=False)

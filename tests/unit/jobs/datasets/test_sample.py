from __future__ import annotations

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from idunno.base.errors import Unavailable
from idunno.ipc.control import Sampled
from idunno.jobs.datasets.inputs import Inputs
from idunno.jobs.datasets.pieces import Types
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry
from idunno.worker.datasets.sample import OUTAGES_MAX, sample
from idunno.worker.datasets.source import Source

FILES = [Entry(str(at), 10, "1") for at in range(20)]


class FailingStore:
    def __init__(self, unreadable):
        self.unreadable, self.fetches, self.sampled = unreadable, 0, set()

    async def fetch(self, folder, copies, path):
        self.fetches += 1
        if any(copy.file in self.unreadable for copy in copies):
            raise Unavailable("no response")

    async def run_sample(self, request):
        self.sampled = {name for _, piece in request.copies for name, _ in piece.files}
        return Sampled(Types(), 1, 1)

    def sample(self, kind):
        scratch = SimpleNamespace(file=lambda: nullcontext("copy"), disk=SimpleNamespace(local_path=str))
        source, spec = Source(self, "", kind, None, b"", scratch, None), DatasetSpec(model="m", input="", output="")
        asyncio.run(sample(source, Inputs("", kind, FILES, {"": {}}), spec, (), self.run_sample))


@pytest.mark.parametrize("file", [FILES[0], FILES[-1]])
def test_unreadable_image_is_left_out(file):
    store = FailingStore([file])
    store.sample("media")
    assert store.sampled
    assert file.name not in store.sampled


@pytest.mark.parametrize("kind", ["media", "parquet", "csv"])
def test_store_that_is_down_is_not_asked_for_every_file(kind):
    store = FailingStore(FILES)
    with pytest.raises(Unavailable):
        store.sample(kind)
    assert store.fetches <= OUTAGES_MAX

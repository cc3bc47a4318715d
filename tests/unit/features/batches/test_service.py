# Files and batches over time, on a real state machine, and their downloads.
from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from idunno.base.errors import Corrupt, NotFound, Unavailable
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.state.block_checks import small_block
from idunno.features.batches.api import ById, Listing, NewBatch, Summary, Upload
from idunno.features.batches.core import names
from idunno.features.batches.routes.download import download
from idunno.features.batches.service import BatchService
from idunno.models.options import BatchOptions
from idunno.scheduler.handlers.jobs import _output
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.leader.expiry import Expiry
from tests.support.fake_cluster import node_context
from tests.support.state_machine import ALICE, BOB, HOUR_MS, N1, N2, SYSTEM, World, done
from tests.unit.gateway.transport import one_request

pytestmark = pytest.mark.virtual_time

JOB, FILE = "a" * 32, "file-" + "b" * 32
INPUT = b"".join(b'{"custom_id": "r%d"}\n\n' % n for n in range(8))
FIRST = b'{"query":"r0","output":{"n":0}}\n{"query":"r1","error":"no","status":400}\n'


class Node:
    """The coordinator, the file client and the session of a service, all on one World."""

    def __init__(self, world):
        self.world, self.machine, self.contents = world, world.machine, {}
        self.service = BatchService(
            node_context(id=N1, cluster=self, files=self, server=SimpleNamespace(register=lambda method, handler: None))
        )
        self.session = self.file_client = self

    def now_ms(self):
        return self.world.now_ms

    async def read(self, timeout_s):
        return self.machine

    async def propose(self, command, *, actor, request="", timeout_s):
        return self.world.do(command, actor, request), 1

    def store(self, name, content, actor):
        block = small_block(content).block
        self.contents[block] = content
        return self.world.do(c.PutSmall(f"put-{len(self.world.log)}", name, block, content), actor).version

    async def put(self, source, name, **_):
        self.store(name, bytes(await source(4096)), SYSTEM)

    async def get(self, name, sink, **_):
        await self.fetch(self.machine.namespace.latest(name).blocks, sink)

    async def fetch(self, blocks, sink, **_):
        for block in blocks:
            if block.block not in self.contents:
                raise Unavailable("no node has it")
            await sink(0, self.contents[block.block])

    async def call(self, method, request, timeout_s):
        return SimpleNamespace(
            outputs=[_output(self.machine, JOB, one) for one in self.machine.ledger.ended(JOB)], more=False
        )

    async def ask(self, name, request, actor=ALICE):
        return await getattr(self.service, name)(SimpleNamespace(request=request, actor=actor, remaining_s=lambda: 9.0))

    async def upload(self, file=FILE, kept_s=3600):
        version = self.store(names.content_name("alice", file), INPUT, ALICE)
        return await self.ask("add_file", Upload(file, version, "in.jsonl", kept_s, Summary(8)))

    async def begin(self, results_s=3600):
        """A batch of four tasks, of which the first is done and the second has failed."""
        self.world.deployed()
        await self.upload()
        await self.ask("create", NewBatch(JOB, "embeddings", "digits", BatchOptions(FILE, 8, results_s), []))
        self.world.do(c.PlanJob(JOB, 8, 2), SYSTEM)
        self.complete(0, FIRST, errors=1)
        self.world.do(c.FailAttempt(JOB, 1, N2, 0, "it died", fatal=True), SYSTEM)

    def complete(self, task, content, errors=0):
        self.contents[small_block(content).block] = content
        self.world.do(done(JOB, task, 2, errors, content), SYSTEM)

    async def pass_hours(self, hours):
        for _ in range(hours):
            self.world.now_ms += HOUR_MS
            self.world.do(c.TakeDigest(), SYSTEM)
        await Expiry(N1, self, config=SdfsConfig()).look()
        await self.service.look(at_all_jobs=True)

    async def download(self, kind):
        self.client, request = one_request(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        await download(request, self, await self.ask("get_file", ById(names.result_id(JOB, kind))))
        assert self.client.transport.written.endswith(b"\r\n0\r\n\r\n")
        return [json.loads(line) for line in self.client.transport.written.splitlines() if line.startswith(b"{")]

    def stored(self):
        return self.machine.namespace.below(".idunno/jobs/")


@pytest.fixture
def node():
    return Node(World.newest())


async def test_an_upload_lasts_as_long_as_it_says_and_an_unfinished_one_a_day(node):
    await node.upload(kept_s=48 * 3600)
    node.store(names.content_name("alice", "file-" + "c" * 32), b"its gateway died", ALICE)
    await node.pass_hours(47)
    assert [file.id for file in (await node.ask("files", Listing(9))).data] == [FILE]
    assert (len(node.stored()), (await node.ask("files", Listing(9), BOB)).data) == (2, [])
    await node.pass_hours(1)
    assert node.stored() == []


async def test_lists_have_pages(node):
    files = [f"file-{digit * 32}" for digit in "513"]
    for file in files:
        node.world.now_ms += 1
        await node.upload(file)
    first = await node.ask("files", Listing(2))
    second = await node.ask("files", Listing(2, first.data[-1].id))
    assert ([one.id for one in first.data + second.data], first.has_more, second.has_more) == (files[::-1], True, False)


async def test_an_expired_batch_keeps_its_answers_and_then_only_its_record(node):
    await node.begin()
    await node.pass_hours(23)
    batch = await node.ask("get_batch", ById(f"batch_{JOB}"))
    assert (batch.status, batch.request_counts.completed, batch.output_file_id) == ("in_progress", 1, None)
    await node.pass_hours(1)
    batch = await node.ask("get_batch", ById(batch.id))
    assert (batch.status, batch.expired_at, batch.request_counts.failed) == ("expired", batch.expires_at, 7)
    assert [(one["custom_id"], one["response"]["body"]) for one in await node.download("output")] == [("r0", {"n": 0})]
    errors = {one["custom_id"]: (one["error"] or {}).get("code") for one in await node.download("errors")}
    assert errors == {"r1": None, "r2": "task_failed", "r3": "task_failed"} | {
        f"r{n}": "batch_expired" for n in range(4, 8)
    }

    await node.pass_hours(1)
    with pytest.raises(NotFound):
        await node.ask("get_file", ById(batch.output_file_id))
    assert (node.machine.ledger.find(JOB), len(node.stored())) == (None, 1)
    assert (await node.ask("batches", Listing(9))).data == [batch]
    await node.pass_hours(30 * 24 - 1)
    assert (node.stored(), (await node.ask("batches", Listing(9))).data) == ([], [])


@pytest.mark.parametrize("third", [None, b'{"query":"r4","output":1}\n', b"not\njson\n"])
async def test_a_download_that_breaks_does_not_end_properly(node, third, monkeypatch):
    monkeypatch.setattr("idunno.features.batches.routes.download.PARTS_AT_ONCE", 1)
    await node.begin()
    node.complete(2, third or b"lost")
    node.contents.pop(small_block(b"lost").block, None)
    await node.ask("cancel", ById(f"batch_{JOB}"))
    with pytest.raises(Corrupt if third else Unavailable):
        await node.download("output")
    assert b"r0" in node.client.transport.written
    assert node.client.transport.closed
    assert not node.client.transport.written.endswith(b"0\r\n\r\n")

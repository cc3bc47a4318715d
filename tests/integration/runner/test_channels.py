# People's requests in the process that holds a model, asked through its door as the gateway does
# it.
from __future__ import annotations

import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from onnx import TensorProto, helper

from idunno.base.errors import ModelFailed, NotReady
from idunno.inputs.common.rows import Array
from idunno.ipc.control import Count, Load, Run
from idunno.ipc.inference import BatchResponse, BodyRequest, RowsRequest, decode_response, encode
from idunno.ipc.packets import INLINE_BYTES, Ended, Packets
from idunno.models.signature import rules_of
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child import exchange, hang_watch
from idunno.worker.child.factory import ChildFactory
from idunno.worker.child.runner import ChildRunner
from idunno.worker.hosting.channels import ProcessChannel, ProcessChannels
from idunno.worker.processes.runner import ProcessRole
from tests.support.samples.onnx_graphs import encoder
from tests.support.worker import EXAMPLES, add_one, endless, npy, output_under_way, png, save_model, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_runners")]

LIMIT_S = 20.0


def lookup(path: Path) -> Path:
    """A model that rejects every batch with a number above 9."""
    table = helper.make_tensor("table", TensorProto.FLOAT, [10], [float(at) for at in range(10)])
    return save_model(
        path,
        [helper.make_node("Gather", ["table", "x"], ["y"])],
        {"x": (TensorProto.INT64, ["N", 1])},
        {"y": (TensorProto.FLOAT, ["N", 1])},
        [table],
    )


class Asker:
    """The gateway's end of a door."""

    def __init__(self, channel: ProcessChannel) -> None:
        self.channel, self.packets, self.id = channel, Packets(channel.gateways.dup()), 0

    async def rows(
        self, arrays: Sequence[Array], rows: Sequence[int], *, tensors: bool = False
    ) -> tuple[BatchResponse, bytes]:
        assert self.channel.signature is not None
        data = [array.tobytes() for array in arrays]
        self.id += 1
        head = RowsRequest(
            self.id, rules_of(self.channel.signature), list(rows), list(map(len, data)), tensors, LIMIT_S
        )
        return await self._ask(encode(head), data)

    async def files(self, *files: bytes, kind: str = "", tensors: bool = False) -> tuple[BatchResponse, bytes]:
        self.id += 1
        return await self._ask(encode(BodyRequest(self.id, kind, list(map(len, files)), tensors, LIMIT_S)), files)

    async def _ask(self, head: bytes, data: Sequence[bytes]) -> tuple[BatchResponse, bytes]:
        assert self.packets.send(head, data)
        while (packet := self.packets.receive()) is None:  # noqa: ASYNC110 - another process answers
            await asyncio.sleep(0.001)
        answered = decode_response(packet.head)
        if answered.died:
            raise Ended(answered.died)
        assert answered.id == self.id
        return answered, bytes(packet.data)


@asynccontextmanager
async def opened(folder: Path, model: Path) -> AsyncIterator[tuple[ChildRunner, Asker]]:
    channels = ProcessChannels()
    runner = await ChildFactory(Sandboxes(str(folder)), channels=channels)()
    assert isinstance(runner, ChildRunner)
    try:
        await runner.load(Load(str(model), "onnx", 1), ProcessRole("m", 3), timeout_s=LIMIT_S)
        (channel,) = channels
        assert (channel.model, channel.version) == ("m", 3)
        yield runner, Asker(channel)
    finally:
        await runner.close()
        assert list(channels) == []


def values(content: bytes) -> list[Any]:
    return [json.loads(line) for line in content.splitlines()]


async def inferred(runner: ChildRunner, folder: Path, name: str, content: bytes) -> list[Any]:
    """What a job writes for this input."""
    (folder / name).write_bytes(content)
    path, kind = str(folder / name), name.rpartition(".")[2]
    counted = await runner.count(Count(path, kind, rules="2"), timeout_s=LIMIT_S)
    await runner.run(Run(path, kind, 0, counted.queries, str(folder / "out"), rules=counted.rules), timeout_s=LIMIT_S)
    return [json.loads(line)["output"] for line in (folder / "out").read_text().splitlines()]


async def test_rows_and_files_are_answered_as_a_job_answers_them(tmp_path: Path) -> None:
    (tmp_path / "m").mkdir()
    (tmp_path / "m" / "digits.onnx").write_bytes((EXAMPLES / "digits.onnx").read_bytes())
    (tmp_path / "m" / "model.toml").write_text('image = "0..1"')
    images = np.arange(3 * 64, dtype=np.float32).reshape(3, 8, 8) % 17
    async with opened(tmp_path, tmp_path / "m") as (runner, asker):
        truth = await inferred(runner, tmp_path, "in.npy", npy(images))
        answered, content = await asker.rows([images], [1, 2])
        assert (answered.rows, answered.refused) == ([1, 2], [])
        assert values(content) == truth
        flat = json.dumps(images.reshape(3, 64).tolist()).encode()
        one = json.dumps(images[0].reshape(64).tolist()).encode()
        answered, content = await asker.files(flat, one, kind="json")
        assert (answered.rows, answered.refused) == ([3, 1], [])
        assert values(content) == [*truth, truth[0]]
        answered, content = await asker.files(png(20, 30, 200))
        assert values(content) == await inferred(runner, tmp_path, "in.image", png(20, 30, 200))


async def test_files_that_come_in_turn_are_not_taken_for_each_other(tmp_path: Path) -> None:
    async with opened(tmp_path, add_one(tmp_path / "m")) as (_, asker):
        for first in (1, 3, 5):
            _, content = await asker.files(b"[[%d, %d]]" % (first, first + 1), kind="json")
            assert values(content) == [[first + 1, first + 2]]


async def test_an_object_for_a_model_without_names_is_refused_alone(tmp_path: Path) -> None:
    async with opened(tmp_path, add_one(tmp_path / "m")) as (_, asker):
        answered, content = await asker.files(b"[1, 2]", b'{"b": 1, "a": 2}', kind="json")
        assert (values(content), [refusal.request for refusal in answered.refused]) == ([[2, 3]], [1])


async def test_who_asks_with_a_category_that_the_model_lacks_hears_it(tmp_path: Path) -> None:
    (tmp_path / "m").mkdir()
    encoder(tmp_path / "m", sex=["f", "m"])
    async with opened(tmp_path, tmp_path / "m") as (_, asker):
        answered, _ = await asker.files(b'{"sex": "f"}', b'{"sex": "female"}', kind="json")
        assert answered.notes == {1: "1 of 1 strings for sex are new to the model, such as 'female': it knows 'f', 'm'"}


async def test_a_bad_request_is_refused_alone(tmp_path: Path) -> None:
    async with opened(tmp_path, add_one(tmp_path / "m")) as (_, asker):
        answered, content = await asker.files(b"[1, 2]", b"[[1, 2], [1, 2, 3]]", b"{", b"[3, 4]", kind="json")
        assert answered.rows == [1, 0, 0, 1]
        assert [(refusal.request, refusal.code) for refusal in answered.refused] == [
            (1, "invalid-argument"),
            (2, "invalid-argument"),
        ]
        assert answered.refused[0].text.startswith("row 1: ")
        assert values(content) == [[2, 3], [4, 5]]
        answered, _ = await asker.files(b"[1, 2]\n" * 4097, kind="jsonl")
        assert [(refusal.code, "idunno infer" in refusal.text) for refusal in answered.refused] == [("too-large", True)]


async def test_rows_that_do_not_fit_the_model_are_refused(tmp_path: Path) -> None:
    async with opened(tmp_path, add_one(tmp_path / "m")) as (_, asker):
        for arrays in ([np.ones(3, np.float32)], [np.ones(3, np.int8)], [np.ones(2, np.float32)] * 2, []):
            answered, _ = await asker.rows(arrays, [1])
            assert [refusal.code for refusal in answered.refused] == ["malformed"]
        _, content = await asker.rows([np.ones(2, np.float32)], [1])
        assert values(content) == [[2, 2]]


async def test_what_the_model_rejects_costs_only_its_sender_the_answer(tmp_path: Path) -> None:
    async with opened(tmp_path, lookup(tmp_path / "m")) as (_, asker):
        places = np.array([[1], [99], [2]], np.int64)
        for tensors in (False, True):
            answered, content = await asker.rows([places], [1, 1, 1], tensors=tensors)
            assert answered.rows == [1, 0, 1]
            assert [(refusal.request, refusal.code) for refusal in answered.refused] == [(1, "model-failed")]
            assert content


async def test_outputs_come_as_tensors_for_those_who_want_them(tmp_path: Path) -> None:
    rows = np.arange(30_000, dtype=np.float32).reshape(-1, 2)
    assert rows.nbytes > INLINE_BYTES
    async with opened(tmp_path, add_one(tmp_path / "m")) as (_, asker):
        answered, content = await asker.rows([rows], [3_000] * 5, tensors=True)
        (output,) = answered.outputs
        assert (output.type, output.shape, output.size) == ("float32", [2], rows.nbytes)
        assert np.array_equal(np.frombuffer(content, np.float32).reshape(-1, 2), rows + 1)


async def test_requests_go_before_the_chunks_of_a_task(tmp_path: Path) -> None:
    async with opened(tmp_path, add_one(tmp_path / "m")) as (runner, asker):
        (tmp_path / "in.npy").write_bytes(npy(np.ones((2_000_000, 2), np.float32)))
        path, out = str(tmp_path / "in.npy"), tmp_path / "out"
        task = asyncio.create_task(runner.run(Run(path, "npy", 0, 2_000_000, str(out)), timeout_s=LIMIT_S))
        await until(lambda: any(one.stat().st_size for one in output_under_way(tmp_path)))
        for _ in range(20):
            _, content = await asker.rows([np.ones((1, 2), np.float32)], [1])
            assert values(content) == [[2, 2]]
        assert not task.done()
        task.cancel()
        await asyncio.wait([task])
        assert runner.alive


async def test_requests_are_answered_while_a_large_input_is_counted(tmp_path: Path) -> None:
    async with opened(tmp_path, add_one(tmp_path / "m")) as (runner, asker):
        (path := tmp_path / "in.csv").write_bytes(b"1,2\n" * 3_000_000)
        # The count goes on while this process stalls, and may then end first. If it blocked
        # requests, it would end first each time.
        async with asyncio.timeout(60):
            is_counted_first = True
            while is_counted_first:
                counting = asyncio.create_task(runner.count(Count(str(path), "csv", rules="2"), timeout_s=LIMIT_S))
                for _ in range(10):
                    _, content = await asker.rows([np.ones((1, 2), np.float32)], [1])
                    assert values(content) == [[2, 2]]
                is_counted_first = counting.done()
                assert (await counting).queries == 3_000_000


async def test_only_tasks_settle_whether_rows_run_together(tmp_path: Path) -> None:
    """Their agent has it stored for all workers."""
    model, rows = add_one(tmp_path / "m"), np.array([[1, 2], [3, 4]], np.float32)
    channels = ProcessChannels()
    runner = await ChildFactory(Sandboxes(str(tmp_path)), channels=channels)()
    await runner.load(Load(str(model), "onnx", 1, prove=False), ProcessRole("m"), timeout_s=LIMIT_S)
    (channel,) = channels
    for _ in range(2):
        assert channel.signature is not None
        assert channel.signature.batched is None
        _, content = await Asker(channel).rows([rows], [2])
        assert values(content) == [[2, 3], [4, 5]]
    (tmp_path / "in.npy").write_bytes(npy(rows))
    rules = rules_of(channel.signature)
    ran = await runner.run(
        Run(str(tmp_path / "in.npy"), "npy", 0, 2, str(tmp_path / "out"), rules=rules), timeout_s=LIMIT_S
    )
    assert ran.signature is not None
    assert ran.signature.batched
    assert channel.signature == ran.signature
    await runner.close()


async def test_a_process_in_which_a_request_hangs_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hang_watch, "CHECK_S", 0.05)
    monkeypatch.setattr("idunno.models.signature.CALL_S", 0.1)
    async with opened(tmp_path, endless(tmp_path / "m")) as (runner, asker):
        with pytest.raises(Ended, match=r"it did not answer a request within 0\.1 s"):
            await asker.files(b"[1, 2]", kind="json")
        await until(lambda: not runner.alive)


def test_a_question_that_an_idle_process_leaves_unread_hangs_too() -> None:
    channel = ProcessChannel()
    assert channel.unread_since(1.0, is_idle=True) is None
    channel.gateways.send(b"question")
    assert [channel.unread_since(now_s, is_idle=True) for now_s in (2.0, 3.0)] == [2.0, 2.0]
    channel.activity.begin(3.5)  # it has read one, and this is the next
    assert channel.unread_since(4.0, is_idle=True) == 4.0
    assert channel.unread_since(5.0, is_idle=False) is None  # a task has a limit of its own
    channel.inherited()
    channel.close()


async def test_the_time_of_requests_does_not_count_against_a_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "STOP_S", 0.1)
    (tmp_path / "in.jsonl").write_bytes(b"[1, 2]\n")
    async with opened(tmp_path, endless(tmp_path / "m")) as (runner, asker):
        await runner.count(Count(str(tmp_path / "in.jsonl"), "jsonl"), timeout_s=LIMIT_S)  # now it has the input
        loop, activity = asyncio.get_running_loop(), asker.channel.activity
        began = loop.time()
        loop.call_soon(activity.end, 0.5)  # as if requests had taken so long meanwhile
        with pytest.raises(ModelFailed, match=r"did not finish a task within 0\.2 s"):
            await runner.run(Run(str(tmp_path / "in.jsonl"), "jsonl", 0, 1, str(tmp_path / "out")), timeout_s=0.2)
        assert loop.time() - began >= 0.7


async def test_a_task_is_given_back_when_a_request_kills_its_process(tmp_path: Path) -> None:
    async with opened(tmp_path, endless(tmp_path / "m")) as (runner, asker):
        channel = asker.channel
        (tmp_path / "in.jsonl").write_bytes(b"[1, 2]\n")
        await runner.count(Count(str(tmp_path / "in.jsonl"), "jsonl"), timeout_s=LIMIT_S)  # now it has the input
        asking = asyncio.create_task(asker.files(b"[1, 2]", kind="json"))
        await until(lambda: channel.activity.request_since() is not None)
        task = asyncio.create_task(
            runner.run(Run(str(tmp_path / "in.jsonl"), "jsonl", 0, 1, str(tmp_path / "out")), timeout_s=LIMIT_S)
        )
        await asyncio.sleep(0)
        os.kill(runner.pid, signal.SIGSEGV)
        with pytest.raises(NotReady, match="died of a request, not of this task"):
            await task
        with pytest.raises(Ended, match="signal 11"):
            await asking


async def test_a_standby_has_no_channel_and_no_output_until_it_is_activated(tmp_path: Path) -> None:
    channels, rows, out = ProcessChannels(), tmp_path / "rows.npy", tmp_path / "out"
    np.save(rows, np.ones((50, 1), np.int64))
    runner = await ChildFactory(Sandboxes(str(tmp_path)), channels=channels)()
    try:
        role = ProcessRole("m", 3, is_standby=True)
        loaded = await runner.load(Load(str(lookup(tmp_path / "m")), "onnx", 1), role, timeout_s=LIMIT_S)
        await runner.run(Run(str(rows), "npy", 0, 50, str(out)), timeout_s=LIMIT_S)
        assert (list(channels), out.exists()) == ([], False)
        runner.activate(loaded.signature)
        assert [(channel.model, channel.version) for channel in channels] == [("m", 3)]
        assert await inferred(runner, tmp_path, "one.csv", b"7\n") == [[7.0]]
    finally:
        await runner.close()

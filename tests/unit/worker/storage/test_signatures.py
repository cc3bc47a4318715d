# A contract is stored once for each version of a model, and all workers go on by the same one.
from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.models.signature import Signature, TensorSpec, decode, encode, rules_of, signature_name
from idunno.worker.storage.signatures import StoredSignature
from tests.support.worker import MemoryFiles, assigned_models, until
from tests.unit.worker.support import Processes, world

X = TensorSpec("x", "float32", (None, 4), 0)
OPEN = Signature("onnx", (X,), (X,), batched=None, why="nobody knows")
TOGETHER = msgspec.structs.replace(OPEN, batched=True, why="proved")
ALONE = msgspec.structs.replace(OPEN, batched=False, why="neighbours matter")


def file(content: str) -> ModelFile:
    return ModelFile("m.onnx", "m", 1, 1, (Block(content * 64, 1),))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("stored", "batched"),
    [
        ({"kind": "python"}, None),
        ({"kind": "onnx", "why": "answers are random"}, None),
        ({"kind": "onnx"}, True),
        ({"kind": "python", "sources": {"batch": "model.toml"}}, True),
        ({"kind": "python", "batched": False}, False),
        ({"kind": "python", "merged": False}, True),
    ],
)
def test_a_pass_that_an_earlier_release_stored_for_code_or_random_outputs_is_open_again(stored, batched) -> None:
    assert decode(msgspec.json.encode({"inputs": [], "outputs": [], "batched": True} | stored)).batched is batched


async def test_the_first_one_that_is_written_counts_for_all() -> None:
    files = MemoryFiles()
    one, two = (StoredSignature(files, "m", 1, [file("a")]) for _ in range(2))
    assert await one.read() is None
    assert await two.read() is None
    first = await one.write(OPEN)
    assert await two.write(ALONE) == first
    decided = await two.write(TOGETHER)  # it knows the present one now
    assert decided.batched is True
    assert await one.write(ALONE) == decided
    assert await StoredSignature(files, "m", 1, [file("a")]).read() == decided
    assert list(files.files) == [signature_name("m", 1)]


@pytest.mark.parametrize("content", [b"garbage", b"{}", encode(ALONE)])
async def test_what_another_model_left_under_the_name_does_not_count(content: bytes) -> None:
    files = MemoryFiles()
    files.files[signature_name("m", 1)] = 7, content
    stored = StoredSignature(files, "m", 1, [file("a")])
    assert await stored.read() is None
    assert (await stored.write(TOGETHER)).batched is True
    assert files.files[signature_name("m", 1)][0] == 8


@pytest.mark.real_time
async def test_a_worker_is_ready_when_the_signature_is_stored_and_another_process_gets_it(tmp_path: Path) -> None:
    processes = Processes()
    processes.signature = TOGETHER
    async with world(tmp_path, processes, slots=2) as w:
        stored = decode(w.files.files[signature_name("m", 1)][1])
        assert msgspec.structs.replace(stored, files="") == TOGETHER
        processes.signature, processes.automatic = ALONE, False  # a second process must not make its own
        w.scheduler.lend(w.lease(0), w.lease(1))
        await until(lambda: len(processes.running) == 2)
        assert processes.settled == []
        assert decode(w.files.files[signature_name("m", 1)][1]) == stored
        for runner in list(processes.runners):
            processes.finish(runner, 10)
        await until(lambda: len(w.scheduler.done) == 2)


@pytest.mark.parametrize("faster", [None, TOGETHER, ALONE])
@pytest.mark.real_time
async def test_what_real_queries_settle_is_stored_or_the_task_runs_again_as_another_worker_has_settled_it(
    tmp_path: Path, faster: Signature | None
) -> None:
    processes = Processes()
    processes.signature, processes.automatic = OPEN, False
    async with world(tmp_path, processes) as w:
        name = signature_name("m", 1)
        version, content = w.files.files[name]
        w.scheduler.lend(w.lease(0))
        await until(lambda: len(processes.running) == 1)
        if faster is not None:
            other = msgspec.structs.replace(faster, files=decode(content).files)
            w.files.files[name] = version + 1, encode(other)
        processes.decided = TOGETHER
        processes.finish(processes.runners[0], 10)
        if faster is ALONE:
            await until(lambda: len(processes.runners) == 2)
            assert [one.batched for one in processes.settled] == [False]
            processes.decided = None
            processes.finish(processes.runners[1], 10)
        await until(lambda: len(w.scheduler.done) == 1)
        assert decode(w.files.files[name][1]).batched is (faster is not ALONE)


@pytest.mark.real_time
async def test_what_a_task_settles_is_not_changed_by_one_that_ran_beside_it(tmp_path: Path) -> None:
    processes = Processes()
    processes.signature, processes.automatic = OPEN, False
    async with world(tmp_path, processes, slots=2) as w:
        w.scheduler.lend(w.lease(0), w.lease(1))
        await until(lambda: len(processes.runners) == 2)
        processes.decided = TOGETHER
        processes.finish(processes.runners[0], 10)
        await until(lambda: len(w.scheduler.done) == 1)
        processes.decided = ALONE
        processes.finish(processes.runners[1], 10)
        await until(lambda: len(processes.runners) == 3)  # the second task runs again, by the first one's contract
        assert [one.batched for one in processes.settled] == [True]
        processes.decided = None
        processes.finish(processes.runners[2], 10)
        await until(lambda: len(w.scheduler.done) == 2)
        assert decode(w.files.files[signature_name("m", 1)][1]).batched is True


@pytest.mark.real_time
async def test_a_worker_hears_before_its_next_task_what_another_one_has_settled(tmp_path: Path) -> None:
    processes = Processes()
    processes.signature = OPEN
    async with world(tmp_path, processes) as w:
        name = signature_name("m", 1)
        version, content = w.files.files[name]
        w.files.files[name] = version + 1, encode(msgspec.structs.replace(decode(content), batched=False))
        w.scheduler.lend(w.lease(0), w.lease(1))
        await until(lambda: len(w.scheduler.done) == 2)
        assert [one.batched for one in processes.settled] == [False]


def test_rules_differ_where_inputs_are_read_otherwise() -> None:
    other = msgspec.structs.replace(TOGETHER, inputs=(msgspec.structs.replace(X, columns=("a", "b", "c", "d")),))
    assert rules_of(OPEN) == rules_of(TOGETHER) == rules_of(ALONE)
    assert rules_of(other) != rules_of(OPEN)
    assert rules_of(OPEN).startswith("2:")


@pytest.mark.real_time
async def test_a_model_that_made_up_queries_kill_is_loaded_without_them(tmp_path: Path) -> None:
    processes = Processes()
    processes.signature, processes.made_up_kills = OPEN, True
    async with world(tmp_path, processes) as w:
        assert processes.loads == ["m", "m"]
        assert assigned_models(w.agent) == [("m", 1, "ready")]

# Real child processes: what they answer, and how they die.
from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.base.errors import DecodeError, InvalidArgument, ModelFailed
from idunno.inputs.tables import delimited
from idunno.ipc import control
from idunno.ipc.chunk_size import ChunkSize
from idunno.ipc.control import Count, Load, Loaded, Refused, RowCount, Run, Stop, TaskResult
from idunno.ipc.spawn import child_environment, ending
from idunno.runner.agent_pipe import AgentPipe
from idunno.runner.main import ModelRunner
from idunno.runner.serve_loop import ServeLoop
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.process_folders import ProcessFolders
from idunno.sandbox.host.sandboxes import Pipes, Sandbox, Sandboxes
from idunno.worker.child import exchange
from idunno.worker.child.factory import ChildFactory
from idunno.worker.child.runner import ChildRunner
from idunno.worker.hosting.own_folder import Writes
from idunno.worker.processes.runner import ProcessRole
from tests.support.worker import EXAMPLES, add_one, endless, labels, npy, output_under_way, png, until, zipped

LIMIT_S = 20.0
END = control.encode(control.End())


@asynccontextmanager
async def child(folder: Path, model: Path | None = None) -> AsyncIterator[ChildRunner]:
    runner = await ChildFactory(Sandboxes(str(folder)))()
    assert isinstance(runner, ChildRunner)
    try:
        if model is not None:
            await runner.load(Load(str(model), "onnx", 1), ProcessRole("digits"), timeout_s=LIMIT_S)
        yield runner
    finally:
        await runner.close()
        assert not runner.alive


def with_child(work: Callable[[ChildRunner], Awaitable[None]], folder: Path, model: Path | None = None) -> None:
    async def run() -> None:
        async with child(folder, model) as runner:
            await work(runner)

    asyncio.run(run())


def digits(folder: Path) -> Path:
    (folder / "m").mkdir()
    (folder / "m" / "digits.onnx").write_bytes((EXAMPLES / "digits.onnx").read_bytes())
    (folder / "m" / "model.toml").write_text('image = "0..1"')
    return folder / "m"


def lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


@pytest.mark.slow
def test_the_digits_are_read_right_in_order_and_by_name(tmp_path: Path) -> None:
    images, out, truth = str(EXAMPLES / "digits.zip"), tmp_path / "out", labels()

    async def work(runner: ChildRunner) -> None:
        assert (await runner.count(Count(images, "zip"), timeout_s=LIMIT_S)).queries == 1797
        parts = []
        for first, last in ((0, 1000), (1000, 1797)):
            ran = await runner.run(Run(images, "zip", first, last, str(out)), timeout_s=LIMIT_S)
            assert (ran.done, ran.errors, ran.size) == (last - first, 0, out.stat().st_size)
            assert ran.timing.count == last - first
            assert sum(count for _, count in ran.timing.buckets) == last - first
            parts += lines(out)
        assert [line["query"] for line in parts] == list(truth)
        right = sum(line["output"]["label"] == truth[line["query"]] for line in parts)
        assert right / len(parts) > 0.95
        assert abs(sum(parts[0]["output"]["probabilities"]) - 1) < 1e-3

    with_child(work, tmp_path, digits(tmp_path))


@pytest.mark.slow
def test_garbage_among_images_is_an_error_line_in_its_place(tmp_path: Path) -> None:
    archive, out = tmp_path / "in.zip", tmp_path / "out"
    archive.write_bytes(zipped({"a.png": png(), "b.png": b"garbage", "c.jpg": png(30, 20)}))

    async def work(runner: ChildRunner) -> None:
        ran = await runner.run(Run(str(archive), "zip", 0, 3, str(out)), timeout_s=LIMIT_S)
        assert (ran.done, ran.errors) == (2, 1)
        assert [line["query"] for line in lines(out)] == ["a.png", "b.png", "c.jpg"]
        assert [sorted(line) for line in lines(out)] == [["output", "query"], ["error", "query"], ["output", "query"]]

    with_child(work, tmp_path, digits(tmp_path))


@pytest.mark.slow
def test_an_input_that_cannot_be_read_is_refused_and_the_child_lives_on(tmp_path: Path) -> None:
    whole = zipped({"a.png": png()})
    (tmp_path / "cut.zip").write_bytes(whole[:-30])
    (tmp_path / "good.zip").write_bytes(whole)

    async def work(runner: ChildRunner) -> None:
        with pytest.raises(InvalidArgument, match="not a zip archive"):
            await runner.count(Count(str(tmp_path / "cut.zip"), "zip"), timeout_s=LIMIT_S)
        assert (await runner.count(Count(str(tmp_path / "good.zip"), "zip"), timeout_s=LIMIT_S)).queries == 1

    with_child(work, tmp_path, digits(tmp_path))


@pytest.mark.slow
def test_a_job_that_was_planned_for_a_model_that_read_otherwise_ends_with_that_reason(tmp_path: Path) -> None:
    (tmp_path / "in.npy").write_bytes(npy(np.ones((2, 2), np.float32)))

    async def work(runner: ChildRunner) -> None:
        path, out = str(tmp_path / "in.npy"), str(tmp_path / "out")
        counted = await runner.count(Count(path, "npy", rules="2"), timeout_s=LIMIT_S)
        assert counted.rules.startswith("2:")
        assert (await runner.run(Run(path, "npy", 0, 2, out, rules=counted.rules), timeout_s=LIMIT_S)).done == 2
        with pytest.raises(InvalidArgument, match="submit the job again"):
            await runner.run(Run(path, "npy", 0, 2, out, rules="2:0123456789ab"), timeout_s=LIMIT_S)

    with_child(work, tmp_path, add_one(tmp_path / "m"))


def test_a_wide_table_is_read_in_parts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delimited, "CELLS_AT_ONCE", 6)
    path, out = tmp_path / "in.csv", tmp_path / "out"
    path.write_text("".join(f"{at}.5,{at}\n" for at in range(10)))
    held = ModelRunner()
    assert isinstance(held.handle(Load(str(add_one(tmp_path / "m")), "onnx", 1)), Loaded)
    counted = held.handle(Count(str(path), "csv", "2"))
    assert isinstance(counted, RowCount)
    ran = held.handle(Run(str(path), "csv", 1, 9, str(out), counted.rules))
    assert isinstance(ran, TaskResult)
    assert (ran.done, ran.errors) == (8, 0)
    assert lines(out) == [{"query": at, "output": [at + 1.5, at + 1.0]} for at in range(1, 9)]


def test_a_small_output_comes_in_the_answer_and_a_larger_one_in_the_file(tmp_path: Path) -> None:
    path, out = tmp_path / "in.npy", tmp_path / "out"
    path.write_bytes(npy(np.ones((100, 2), np.float32)))
    held = ModelRunner()
    assert isinstance(held.handle(Load(str(add_one(tmp_path / "m")), "onnx", 1)), Loaded)
    small = held.handle(Run(str(path), "npy", 0, 2, str(out), inline=100))
    assert isinstance(small, TaskResult)
    assert small.content == b'{"query":0,"output":[2.0,2.0]}\n{"query":1,"output":[2.0,2.0]}\n'
    assert (small.size, out.exists()) == (len(small.content), False)
    large = held.handle(Run(str(path), "npy", 0, 100, str(out), inline=100))
    assert isinstance(large, TaskResult)
    assert (large.content, large.size, len(lines(out))) == (b"", out.stat().st_size, 100)


def test_short_tasks_are_answered_along_with_another_until_one_cannot_be(tmp_path: Path) -> None:
    path, out = tmp_path / "in.npy", tmp_path / "out"
    path.write_bytes(npy(np.ones((100, 2), np.float32)))
    held = ModelRunner()
    assert isinstance(held.handle(Load(str(add_one(tmp_path / "m")), "onnx", 1)), Loaded)
    more = [(2, 4), (9, 10), (20, 90), (11, 12)]
    ran = held.handle(Run(str(path), "npy", 0, 2, str(out), inline=100, more=more))
    assert isinstance(ran, TaskResult)
    assert [[json.loads(line)["query"] for line in one.content.splitlines()] for one in (ran, *ran.more)] == [
        [0, 1],
        [2, 3],
        [9],
    ]


def test_rows_that_are_known_to_be_bad_are_not_run(tmp_path: Path) -> None:
    path, out = tmp_path / "in.npy", tmp_path / "out"
    path.write_bytes(npy(np.ones((6, 2), np.float32)))
    held = ModelRunner()
    assert isinstance(held.handle(Load(str(add_one(tmp_path / "m")), "onnx", 1)), Loaded)
    ran = held.handle(Run(str(path), "npy", 0, 6, str(out), bad={0: "kills", 3: "kills, too", 9: "not here"}))
    assert isinstance(ran, TaskResult)
    assert (ran.done, ran.errors) == (4, 2)
    good = {"output": [2.0, 2.0]}
    assert lines(out) == [
        {"query": at} | ({"error": "kills"} if at == 0 else {"error": "kills, too"} if at == 3 else good)
        for at in range(6)
    ]
    alone = held.handle(Run(str(path), "npy", 3, 4, str(out), bad={3: "kills"}))
    assert alone == Refused(ModelFailed.code, "the model rejected a batch of 1: kills")


@pytest.mark.slow
def test_nan_and_infinity_become_null(tmp_path: Path) -> None:
    (tmp_path / "in.npy").write_bytes(npy(np.array([[np.nan, 1], [np.inf, -np.inf]], np.float32)))

    async def work(runner: ChildRunner) -> None:
        await runner.run(Run(str(tmp_path / "in.npy"), "npy", 0, 2, str(tmp_path / "out")), timeout_s=LIMIT_S)
        assert (tmp_path / "out").read_bytes() == (
            b'{"query":0,"output":[null,2.0]}\n{"query":1,"output":[null,null]}\n'
        )

    with_child(work, tmp_path, add_one(tmp_path / "m"))


@pytest.mark.slow
def test_a_model_that_never_returns_is_killed_at_its_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "STOP_S", 0.1)
    (tmp_path / "in.jsonl").write_bytes(b"[1, 2]\n")

    async def work(runner: ChildRunner) -> None:
        with pytest.raises(ModelFailed, match=r"model digits did not finish a task within 0\.3 s and was killed"):
            await runner.run(Run(str(tmp_path / "in.jsonl"), "jsonl", 0, 1, str(tmp_path / "out")), timeout_s=0.3)
        assert not runner.alive
        with pytest.raises(ModelFailed, match=r"died: signal (9|15) "):
            await runner.count(Count(str(tmp_path / "in.jsonl"), "jsonl"), timeout_s=LIMIT_S)

    with_child(work, tmp_path, endless(tmp_path / "m"))


@pytest.mark.slow
def test_a_child_killed_in_the_middle_of_a_task_says_how_it_died(tmp_path: Path) -> None:
    (tmp_path / "in.jsonl").write_bytes(b"[1, 2]\n")

    async def work(runner: ChildRunner) -> None:
        task: asyncio.Task[TaskResult] = asyncio.create_task(
            runner.run(Run(str(tmp_path / "in.jsonl"), "jsonl", 0, 1, str(tmp_path / "out")), timeout_s=LIMIT_S)
        )
        await until(lambda: output_under_way(tmp_path))
        os.kill(runner.pid, signal.SIGSEGV)
        with pytest.raises(ModelFailed, match=r"model digits died: signal 11 \(segmentation fault\)"):
            await task

    with_child(work, tmp_path, endless(tmp_path / "m"))


@pytest.mark.slow
def test_a_child_that_does_not_stop_a_task_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "STOP_S", 0.1)
    (tmp_path / "in.jsonl").write_bytes(b"[1, 2]\n")

    async def work(runner: ChildRunner) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await runner.run(
                    Run(str(tmp_path / "in.jsonl"), "jsonl", 0, 1, str(tmp_path / "out")), timeout_s=LIMIT_S
                )
        assert not runner.alive

    with_child(work, tmp_path, endless(tmp_path / "m"))


@pytest.mark.slow
def test_a_task_that_is_not_wanted_any_more_ends_and_the_child_lives_on(tmp_path: Path) -> None:
    wide, out = tmp_path / "in.npy", tmp_path / "out"
    rows = 4_000_000  # seconds of work
    wide.write_bytes(npy(np.ones((rows, 2), np.float32)))

    async def work(runner: ChildRunner) -> None:
        async def run(last: int, timeout_s: float = LIMIT_S) -> TaskResult:
            return await runner.run(Run(str(wide), "npy", 0, last, str(out)), timeout_s=timeout_s)

        with pytest.raises(ModelFailed, match=r"did not finish a task within 0\.1 s and was stopped"):
            await run(rows, 0.1)
        assert (await run(3)).done == 3
        task = asyncio.create_task(run(rows))
        await until(lambda: output_under_way(tmp_path))
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert runner.alive
        assert (await run(3)).done == 3

    with_child(work, tmp_path, add_one(tmp_path / "m"))


def test_a_stop_that_crossed_the_answer_means_nothing(tmp_path: Path) -> None:
    reading, writing = os.pipe()
    os.write(writing, control.encode(Stop()) + control.encode(Count("/x", "npy")) + END)
    os.close(writing)
    assert list(ServeLoop(AgentPipe(reading), lambda: None).requests()) == [Count("/x", "npy")]
    os.close(reading)


def test_chunks_take_the_time_that_they_should() -> None:
    size = ChunkSize()
    size.took(size.rows(0.25), 1.6)
    assert size.rows(0.25) == 2
    size.took(2, 2 * 0.001)  # these two were quick: others may not be
    assert size.rows(0.25) == 10
    for _ in range(5):
        size.took(10, 0.01)
    assert size.rows(0.25) == 250


@pytest.mark.parametrize(("call_s", "row_s", "least", "most"), [(0.03, 0.0001, 250, 300), (0.0, 0.03, 1, 1.2)])
def test_only_a_slow_call_makes_chunks_longer_than_wanted(call_s, row_s, least, most) -> None:
    size, chunks = ChunkSize(), []
    for _ in range(100):
        chunks.append(size.rows(0.02))
        size.took(chunks[-1], call_s + chunks[-1] * row_s)
    assert least <= sum(chunks[50:]) / 50 <= most


@pytest.mark.slow
def test_a_file_that_is_no_model_is_refused_and_the_child_can_load_another(tmp_path: Path) -> None:
    wrong = tmp_path / "wrong"
    wrong.mkdir()
    (wrong / "model.onnx").write_bytes(b"#!/bin/sh")

    async def work(runner: ChildRunner) -> None:
        with pytest.raises(ModelFailed, match=r"^model.onnx cannot be loaded: ") as caught:
            await runner.load(Load(str(wrong), "onnx", 1), ProcessRole("wrong"), timeout_s=LIMIT_S)
        assert "\n" not in str(caught.value)
        loaded = await runner.load(Load(str(digits(tmp_path)), "onnx", 1), ProcessRole("right"), timeout_s=LIMIT_S)
        assert loaded.summary.startswith("image")

    with_child(work, tmp_path)


@pytest.mark.slow
def test_the_child_is_nice_alone_in_its_group_and_knows_no_secrets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("IDUNNO_SECRET", "hunter2")

    async def work(runner: ChildRunner) -> None:
        process = Path(f"/proc/{runner.pid}")
        assert b"hunter2" not in (process / "environ").read_bytes()
        assert os.getpgid(runner.pid) == os.getsid(runner.pid) == runner.pid
        assert os.getpriority(os.PRIO_PROCESS, runner.pid) >= min(19, os.getpriority(os.PRIO_PROCESS, 0) + 5)
        limits = (process / "limits").read_text()
        assert [line.split()[4] for line in limits.splitlines() if line.startswith("Max core")] == ["0"]

    with_child(work, tmp_path)


@pytest.mark.slow
async def test_the_child_ends_when_its_stdin_does(tmp_path: Path) -> None:
    runner = await ChildFactory(Sandboxes(str(tmp_path)))()
    assert isinstance(runner, ChildRunner)
    await runner.close()
    assert runner._process.returncode == 0


async def scripted(code: str, folder: Path) -> ChildRunner:
    """A process that is not ours at all: it runs `code`, with struct, sys, os and time imported."""
    loop = asyncio.get_running_loop()
    transport, pipes = await loop.subprocess_exec(
        lambda: Pipes(loop), sys.executable, "-c", f"import os, struct, sys, time\n{code}", start_new_session=True
    )
    box = ProcessFolders(str(folder)).new()
    Path(box.own).mkdir(parents=True)
    return ChildRunner(Sandbox(box, transport, pipes, Limits()))


@pytest.mark.slow
async def test_a_child_does_not_choose_what_its_refusal_means(tmp_path: Path) -> None:
    """A task that is "not ready" is given back and not counted: a hostile model could have it lent
    for ever."""

    ready, refused = control.encode(control.Ready()), control.encode(control.Refused("not-ready", "no" * 5000))
    runner = await scripted(
        f"os.write(1, {ready!r}); os.read(0, 100); os.write(1, {refused!r}); time.sleep(60)", tmp_path
    )
    await runner.started()
    with pytest.raises(ModelFailed) as caught:
        await runner.count(Count(__file__, "zip"), timeout_s=LIMIT_S)
    assert len(str(caught.value)) <= 1000
    await runner.close()


def group(leader: int) -> list[str]:
    """The living processes of a group; the dead ones may wait for their parent to look."""
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            state, _, of_group = stat.read_text().rpartition(")")[2].split()[:3]
            if int(of_group) == leader and state != "Z":
                found.append(stat.parent.name)
    return found


@pytest.mark.parametrize(
    ("code", "told"),
    [
        (
            "sys.stderr.write('line\\n' * 100_000 + 'no memory for it\\n'); sys.exit(3)",
            r"exit status 3; last lines: .*no memory",
        ),
        ("sys.stderr.write('x' * 10_000_000); os.abort()", r"signal 6 \(aborted\); last lines: x+"),
        ("print('hello', flush=True); time.sleep(60)", "broke the protocol and was killed: a frame has 1 to"),
        (
            "os.write(1, b'\\x01\\0\\0\\0?'); time.sleep(60)",
            "broke the protocol and was killed: 1 bytes are not a response",
        ),
        ("os.fork() or time.sleep(60); os._exit(4)", "exit status 4"),
    ],
)
@pytest.mark.sampled
async def test_a_process_that_does_not_keep_the_protocol_ends_in_one_bounded_line(
    code: str, told: str, tmp_path: Path
) -> None:
    runner = await scripted(code, tmp_path)
    with pytest.raises(ModelFailed, match=told) as caught:
        await runner.started()
    assert len(str(caught.value)) < 1_000
    assert "\n" not in str(caught.value)
    await until(lambda: group(runner.pid) == [])  # nothing of it is left, what it forked included
    await runner.close()


@given(st.binary(max_size=100))
def test_any_bytes_are_a_message_or_a_decode_error(content: bytes) -> None:
    for decode in (control.decode_response, control.decode_request):
        with contextlib.suppress(DecodeError):
            decode(content)
    with contextlib.suppress(DecodeError):
        assert 1 <= control.frame_length(content[:4].ljust(4, b"\0")) <= control.FRAME_BYTES_MAX


def test_the_environment_is_a_short_list() -> None:
    made = child_environment({"PATH": "/bin", "HOME": "/root", "AWS_SECRET_ACCESS_KEY": "x", "PYTHONPATH": "/a"})
    threads = {"OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "OMP_WAIT_POLICY", "GOMP_SPINCOUNT"}
    assert set(made) == {"PATH", "PYTHONPATH", "PYTHONUNBUFFERED", "ORT_DISABLE_TELEMETRY", *threads}
    assert made["PYTHONPATH"].endswith(":/a")


def environment(pid: int) -> list[bytes]:
    return Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")


async def test_a_runtime_has_its_telemetry_switched_off_before_it_is_imported(tmp_path: Path) -> None:
    async with child(tmp_path) as runner:
        assert b"ORT_DISABLE_TELEMETRY=1" in environment(runner.pid)


def test_endings_are_told_in_words() -> None:
    assert ending(-9) == "signal 9 (killed)"
    assert ending(3) == "exit status 3"


def test_memory_is_not_freed_while_tasks_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.runner.serve_loop.FREE_S", 0.0)  # each task takes longer than that
    reading, writing = os.pipe()
    os.write(writing, control.encode(Count("/x", "npy")) * 3 + END)
    os.close(writing)
    freed: list[int] = []
    assert len(list(ServeLoop(AgentPipe(reading), lambda: freed.append(1)).requests())) == 3
    os.close(reading)
    assert freed == []


def test_memory_is_freed_once_when_no_request_comes_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.runner.serve_loop.FREE_S", 0.01)
    reading, writing = os.pipe()
    asked, freed = control.encode(Count("/x", "npy")), []

    def free_memory() -> None:
        freed.append(1)
        os.write(writing, asked + END)
        os.close(writing)

    os.write(writing, asked)
    requests = ServeLoop(AgentPipe(reading), free_memory).requests()
    assert next(requests) == Count("/x", "npy")
    assert freed == []
    assert list(requests) == [Count("/x", "npy")]  # the second one came because memory was freed
    os.close(reading)
    assert len(freed) == 1


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("is_paused", [True, False])
async def test_process_survives_a_task_cancelled_between_turns_and_scores_each_row_of_the_next_once(
    tmp_path, is_paused
):
    run, turns = Run(str(EXAMPLES / "digits.zip"), "zip", 0, 200, str(tmp_path / "whole")), []
    in_turns = Run(run.path, "zip", 0, 200, str(tmp_path / "turns"), turn_s=1e-6)

    async def cancel(rows):
        asyncio.current_task().cancel()
        if is_paused:
            await asyncio.Event().wait()
        return in_turns.turn_s

    async def go_on(rows):
        turns.append(rows)
        return in_turns.turn_s

    async with child(tmp_path, digits(tmp_path)) as runner:
        await runner.run(run, timeout_s=LIMIT_S)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(runner.run_in_turns(in_turns, cancel, timeout_s=LIMIT_S))
        assert (await runner.run_in_turns(in_turns, go_on, timeout_s=LIMIT_S)).done == 200
    assert 0 < sum(turns) < 200
    assert [line["query"] for line in lines(tmp_path / "turns")] == [
        line["query"] for line in lines(tmp_path / "whole")
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "step", "is_writable"), [(exchange.Exchange, "call", False), (Writes, "on_loaded", True)]
)
def test_a_load_fails_if_a_limit_kills_the_process_after_its_response(tmp_path, monkeypatch, owner, step, is_writable):
    original, limit, runners = getattr(owner, step), "it is above its limit", []

    async def step_then_kill(*arguments):
        result = await original(*arguments)
        runners[0].kill_for(limit)
        return result

    async def work(runner):
        runners.append(runner)
        role = ProcessRole("digits", is_writable=is_writable)
        with pytest.raises(ModelFailed, match=limit):
            await runner.load(Load(str(digits(tmp_path)), "onnx", 1), role, timeout_s=LIMIT_S)

    monkeypatch.setattr(owner, step, step_then_kill)
    with_child(work, tmp_path)

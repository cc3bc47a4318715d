# A job whose rows are requests of the OpenAI API, in the model's process.
from __future__ import annotations

import json
import threading
from types import SimpleNamespace

import msgspec
import pytest

from idunno.base.errors import Cancelled, InvalidArgument
from idunno.features.batches.core.lines import Result, response_line
from idunno.ipc.control import Run
from idunno.models import plans
from idunno.models.openai import WAIT, ApiError, Reply
from idunno.runner.interface import calls
from idunno.runner.jobs import api_lines
from idunno.runner.jobs.time_slicer import TimeSlicer


def line(number, **body):
    return json.dumps({"custom_id": f"r{number}", "body": {"n": number, **body}}).encode()


def echo(call):
    assert not call.is_live
    yield None
    return Reply(call.body)


@pytest.fixture
def run(tmp_path):
    def run(content, handler=echo, rows=None, pause=lambda: False, bad=None):
        path = tmp_path / "input"
        path.write_bytes(content if isinstance(content, bytes) else b"\n".join(content))
        counted = api_lines.plan(str(path), "2")
        first, last = rows or (0, counted.queries)
        task = Run(str(path), "jsonl", first, last, "", bad=bad or {}, inline=1 << 20, plan=counted.plan)
        ran = api_lines.LineRunner(handler, 600.0, pause, TimeSlicer(), lambda work: work()).run(task)
        results = [json.loads(one) for one in ran.content.splitlines()]
        assert (ran.done + ran.errors, ran.errors) == (last - first, sum("error" in one for one in results))
        return results

    return run


def test_a_task_reads_only_its_part_of_a_messy_file(run, tmp_path):
    content = b"\xef\xbb\xbf" + b"".join(line(n) + b"\r\n" + b" \r\n" * (n % 3) for n in range(2500))
    for rows in ((0, 2), (1234, 1240), (2499, 2500)):
        assert run(content, rows=rows) == [{"query": f"r{n}", "output": {"n": n}} for n in range(*rows)]
    index = plans.decode(api_lines.plan(str(tmp_path / "input"), "2").plan).index
    ((start, end),) = index.ranges(1234, 1240)
    assert end - start < len(content) // 100
    assert all(line(n) in content[start:end] for n in range(1234, 1240))


def test_the_note_of_a_line_reaches_the_output_file(run):
    def handler(call):
        yield None
        return Reply({}, "it was cut" * call.body["n"])

    results = (msgspec.json.decode(json.dumps(one), type=Result) for one in run([line(0), line(1)], handler))
    assert [json.loads(response_line("r", one))["response"].get("note") for one in results] == [None, "it was cut"]


def test_lines_are_open_together_and_results_keep_their_order(run):
    wakes = []

    def handler(call):
        wakes.append(call.wake)
        if len(wakes) < api_lines.OPEN_MIN:
            yield WAIT
        elif len(wakes) == api_lines.OPEN_MIN:
            threading.Thread(target=lambda: [wake() for wake in wakes[::-1]]).start()
        return Reply(call.body)

    assert [one["output"]["n"] for one in run([line(n) for n in range(80)], handler)] == list(range(80))


def test_an_error_is_the_result_of_its_line_only(run):
    def handler(call):
        yield None
        if call.body["n"] == 0:
            raise ApiError("too long", code="context_length_exceeded", param="input")
        return Reply({"n": 1 // (call.body["n"] - 1), "raw": msgspec.Raw(b"[\n1]")})

    lines = [line(0), line(1), line(2, stream=True), line(3), b'{"custom_id":"big","body":{"n":1e999}}', line(5)]
    results = run([*lines, b'{"custom_id":"list","body":[]}'], handler, bad={5: "it died"})
    assert [one["query"] for one in results] == ["r0", "r1", "r2", "r3", "big", "r5", "list"]
    assert [one.get("status", 500) if "error" in one else 200 for one in results] == [400, 500, 400, 200, 400, 500, 400]
    assert (results[0]["code"], results[2]["param"]) == ("context_length_exceeded", "stream")


def test_a_busy_handler_is_tried_again_a_few_times(run, monkeypatch):
    monkeypatch.setattr(api_lines, "RETRY_S", (0.0, 0.0))
    monkeypatch.setattr(api_lines, "WAIT_S", 0.0)
    attempts = [0, 0]

    def handler(call):
        yield None
        attempts[call.body["n"]] += 1
        if call.body["n"] or attempts[0] < 3:
            raise ApiError("busy", 503)
        return Reply({})

    assert run([line(0), line(1)], handler) == [
        {"query": "r0", "output": {}},
        {"query": "r1", "error": "busy", "status": 503},
    ]
    assert attempts == [3, 3]


def test_a_line_may_wait_behind_others_for_as_long_as_they_make_progress(run, monkeypatch):
    clock, wakes = SimpleNamespace(now_s=1.0), []
    monkeypatch.setattr(calls, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(api_lines, "WAIT_S", 0.0)

    def handler(call):
        wakes.append(call.wake)
        if call.body["n"] < 2:
            yield WAIT
            return Reply({})
        for _ in range(9):
            clock.now_s += calls.SILENT_S / 2
            yield None
        wakes[0]()
        return Reply({})

    def pause():
        clock.now_s += calls.SILENT_S / 4
        return False

    assert [one.get("status") for one in run([line(0), line(1), line(2)], handler, pause=pause)] == [None, 504, None]


def test_a_cancelled_task_closes_its_calls(run, monkeypatch):
    monkeypatch.setattr(api_lines, "WAIT_S", 0.0)
    opened, closed = [], []

    def handler(call):
        opened.append(call.body["n"])
        try:
            yield WAIT
        finally:
            closed.append(call.body["n"])

    with pytest.raises(Cancelled) as kept:  # its traceback keeps the generators from being collected
        run([line(n) for n in range(3)], handler, pause=lambda: len(opened) == 3)
    assert (closed, str(kept.value)) == ([0, 1, 2], "the task was cancelled")


def test_a_task_beyond_the_input_fails(run):
    with pytest.raises(InvalidArgument, match="ends before row 1"):
        run([line(0)], rows=(0, 2))

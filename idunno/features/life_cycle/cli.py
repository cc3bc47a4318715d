"""What `idunno models` says about sleep, stops and the ends of processes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from idunno.base.text import some_of
from idunno.base.times import age_text
from idunno.cli.common import render

if TYPE_CHECKING:
    from idunno.scheduler.api.calls import ModelInfo
    from idunno.scheduler.api.processes import ProcessEnds


def state(info: ModelInfo) -> str:
    wake = f", wakes in {_seconds(info.wake_s)}" if info.asleep and info.wake_s else ""
    return render.running_state(info) + wake


def reason(info: ModelInfo) -> str:
    return "; ".join(filter(None, (info.reason, "" if info.asleep else _sleep(info))))


def sleep_lines(info: ModelInfo) -> Iterator[str]:
    if sleep := _sleep(info):
        yield f"  {sleep}"
    if not info.asleep and (nodes := [worker.node for worker in info.workers if worker.asleep]):
        yield f"  asleep on {some_of(nodes)}"


def json_fields(info: ModelInfo) -> dict[str, object]:
    return {
        "stopped": info.stopped,
        "sleep_after_s": info.sleep_after_s,
        "asleep": info.asleep,
        "asleep_on": [worker.node for worker in info.workers if worker.asleep],
        "wake_s": info.wake_s,
        "why_awake": info.why_awake,
    }


def end_lines(ended: ProcessEnds) -> Iterator[str]:
    if ended.ends or ended.unknown:
        yield "last processes that ended"
    for end in ended.ends:
        yield f"  {_roughly(end.ago_s)} ago on {end.node}, version {end.version}: {end.reason}"
    if ended.unknown:
        yield f"  unknown on {some_of(ended.unknown)}: no response"


def _sleep(info: ModelInfo) -> str:
    if not info.sleep_after_s or info.stopped:
        return ""
    if info.why_awake:
        return f"does not sleep: {info.why_awake}"
    wake = f", wakes in {_seconds(info.wake_s)}" if info.wake_s and not info.asleep else ""
    return f"sleeps after {age_text(info.sleep_after_s * 1000)}{wake}"


def _seconds(seconds: float) -> str:
    return f"{max(seconds, 0.1):.1f} s" if seconds < 10 else f"{seconds:.0f} s"


def _roughly(seconds: float) -> str:
    for unit, size_s in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * size_s:
            return f"{seconds // size_s:.0f} {unit}"
    return f"{seconds:.0f} s"

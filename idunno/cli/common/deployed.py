"""The result of the commands after which a version serves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from idunno.cli.common.running import note, result, seconds_since

if TYPE_CHECKING:
    from idunno.scheduler.api.calls import ModelInfo


def show_deployed(info: ModelInfo, began: float, caveat: str = "", **more: object) -> None:
    """`caveat`: why the version may not work all the same."""
    from idunno.scheduler.api.calls import outage_in_words

    if info.outage_s:
        note(outage_in_words(info.outage_s))
    ready = [worker.node for worker in info.workers if worker.state == "ready"]
    document = {
        "model": info.model,
        "version": info.version,
        "state": info.state,
        "workers": ready,
        "seconds": seconds_since(began),
        **more,
    }
    line = f"{info.model} version {info.version} is {info.state} on {', '.join(ready)}"
    result(document, f"{line}, but {caveat}" if caveat else line)

# A training that hardly gets a processor says so.
from __future__ import annotations

import asyncio

import pytest

from idunno.features.training.service import starvation
from idunno.features.training.service.output import OutputBuffer
from idunno.features.training.service.starvation import POLL_S, Times


@pytest.mark.virtual_time
async def test_the_reason_follows_the_machine_and_is_printed_once(monkeypatch) -> None:
    starved, sleeping, starved_again, sharing = Times(0.1, 9.9), Times(0.11, 10.5), Times(0.2, 20), Times(4.2, 26)
    times = [starved, sleeping, starved_again, sharing]
    monkeypatch.setattr(starvation, "_times", lambda pid: times.pop(0))
    printout, reasons = OutputBuffer(1), []
    watching = asyncio.create_task(starvation.watch(1, printout))
    await asyncio.sleep(1)
    while times:
        await asyncio.sleep(POLL_S)
        reasons.append((await printout.after(1, 0, 0)).reason[:18])
    watching.cancel()
    assert reasons == ["it gets only 1.0 %", "", "it gets only 0.9 %", ""]
    assert printout.whole().text.count(b"idunno: it gets only") == 1

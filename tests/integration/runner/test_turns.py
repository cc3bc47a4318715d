"""A real process pauses a task between its turns."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from idunno.ipc.control import Run
from tests.integration.runner.test_main import LIMIT_S, child, digits, lines
from tests.support.worker import EXAMPLES

pytestmark = [pytest.mark.slow, pytest.mark.real_time]
ROWS, TURN_S = 200, 1e-6


@pytest.mark.parametrize("is_paused", [True, False])
async def test_process_survives_a_cancelled_task_and_scores_each_row_of_the_next_once(tmp_path, is_paused):
    run, turns = Run(str(EXAMPLES / "digits.zip"), "zip", 0, ROWS, str(tmp_path / "whole")), []
    in_turns = replace(run, out_path=str(tmp_path / "turns"), turn_s=TURN_S)

    async def cancel(rows):
        asyncio.current_task().cancel()
        if is_paused:
            await asyncio.Event().wait()
        return TURN_S

    async def go_on(rows):
        turns.append(rows)
        return TURN_S

    async with child(tmp_path, digits(tmp_path)) as runner:
        await runner.run(run, timeout_s=LIMIT_S)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(runner.run_in_turns(in_turns, cancel, timeout_s=LIMIT_S))
        assert (await runner.run_in_turns(in_turns, go_on, timeout_s=LIMIT_S)).done == ROWS
    assert 0 < sum(turns) < ROWS
    assert [line["query"] for line in lines(tmp_path / "turns")] == [
        line["query"] for line in lines(tmp_path / "whole")
    ]
